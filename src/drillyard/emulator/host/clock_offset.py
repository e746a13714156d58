"""Clock skew fault: shifts a member's wall clock by an offset that is set over HTTP (PUT `controls.CLOCK`).

The offset expires after its TTL, so the fault is cleaned up even if the injecting process dies. Each change makes the
clock jump. The TTL and `not_after` are measured on the unshifted clock.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from msgspec import Struct, ValidationError, convert

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response, json_response
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.sync_delay_request import MAX_TTL_S
from drillyard.inputs.documents import parse_json
from drillyard.system import environment

MAX_OFFSET_S = 10 * 365 * 86400


class ClockOffsetRequest(Struct, frozen=True, forbid_unknown_fields=True):
    offset_s: float  # 0 clears the offset
    ttl_s: float = 0.0
    not_after: float = math.inf  # the request is invalid after this Unix time (a paused member may get it late)

    def __post_init__(self) -> None:
        if not abs(self.offset_s) <= MAX_OFFSET_S:
            raise ValueError(f"offset_s must be between -{MAX_OFFSET_S} and {MAX_OFFSET_S}")
        if self.offset_s and not 0 < self.ttl_s <= MAX_TTL_S:
            raise ValueError(f"ttl_s must be above 0 and at most {MAX_TTL_S:.0f}")


class ClockOffset:
    """A member's current clock offset, which also applies to its log timestamps."""

    def __init__(self, log: Logger) -> None:
        self.on_jump: Callable[[float], None] = lambda by_s: None
        self._log = log
        self._offset_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def offset_ns(self) -> int:
        return round(self._offset_s * 10**9)

    def set_offset(self, offset: ClockOffsetRequest) -> None:
        """Replace the current offset and restart its TTL."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if offset.offset_s:
            self._timer = asyncio.get_running_loop().call_later(offset.ttl_s, self.set_offset, ClockOffsetRequest(0.0))
        if by_s := offset.offset_s - self._offset_s:
            self._offset_s = self._log.offset_s = offset.offset_s
            self.on_jump(by_s)

    async def handle_request(self, request: HttpRequest) -> HttpResponse:
        """Set the offset on PUT, and respond with the current offset and wall-clock time."""
        if request.method == "PUT":
            try:
                offset = convert(parse_json(request.body, "the body", endless=True), ClockOffsetRequest)
            except (ValueError, ValidationError) as error:
                return error_response(str(error), 400)
            if environment.now() > offset.not_after:
                return error_response("the request has expired: not_after is in the past", 409)
            self.set_offset(offset)
        return json_response({"offset_s": self._offset_s, "wall_s": environment.now() + self._offset_s})
