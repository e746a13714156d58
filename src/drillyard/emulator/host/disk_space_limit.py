"""Full disk fault: limits the disk space that a store's files may use.

The fault injector sets the limit over HTTP (PUT `controls.SPACE` on the status port). The reported capacity stays the
same, as if another program's files had filled the disk, and the store's own writes use up the remaining space.

A store measures its disk once a minute. A new limit counts at once, as if the disk had filled just before a
measurement, and so does its removal. Only a repair, such as a larger disk, has to wait for the next measurement.

The limit expires after its TTL, so the fault is cleaned up even if the injecting process dies.
"""

from __future__ import annotations

import asyncio
import math

from msgspec import Struct, ValidationError, convert

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response, json_response
from drillyard.emulator.host.storage import Storage
from drillyard.inputs.documents import parse_json
from drillyard.system import environment

MAX_TTL_S = 3600.0


class SpaceLimitRequest(Struct, frozen=True, forbid_unknown_fields=True):
    limit_bytes: int | None  # None clears the limit
    ttl_s: float = 0.0
    not_after: float = math.inf  # the request is invalid after this Unix time (a paused member may get it late)
    is_repair: bool = False

    def __post_init__(self) -> None:
        if self.limit_bytes is None:
            return
        if self.limit_bytes < 0:
            raise ValueError("limit_bytes must be at least 0")
        if not 0 < self.ttl_s <= MAX_TTL_S:
            raise ValueError(f"ttl_s must be above 0 and at most {MAX_TTL_S:.0f}")


class DiskSpaceLimiter:
    """Controls the disk space limit of one store."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._timer: asyncio.TimerHandle | None = None

    def set_limit(self, limit: SpaceLimitRequest) -> None:
        """Replace the current limit and restart its TTL."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        begins_or_ends = self._storage.limit_bytes is None or limit.limit_bytes is None
        self._storage.limit_bytes = limit.limit_bytes
        if begins_or_ends and not limit.is_repair:
            self._storage.measure_usage()
        if limit.limit_bytes is not None:
            self._timer = asyncio.get_running_loop().call_later(limit.ttl_s, self.set_limit, SpaceLimitRequest(None))

    async def handle_request(self, request: HttpRequest) -> HttpResponse:
        """Set the limit on PUT, and respond with the current limit and disk usage."""
        if request.method == "PUT":
            try:
                limit = convert(parse_json(request.body, "the body", endless=True), SpaceLimitRequest)
            except (ValueError, ValidationError) as error:
                return error_response(str(error), 400)
            if environment.now() > limit.not_after:
                return error_response("the request has expired: not_after is in the past", 409)
            self.set_limit(limit)
        storage = self._storage
        used, available = storage.used_bytes, storage.available_bytes
        return json_response({"limit_bytes": storage.limit_bytes, "used_bytes": used, "available_bytes": available})
