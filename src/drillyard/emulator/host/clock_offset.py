"""A wrong wall clock: it is ahead or behind by an offset, which is set over HTTP (PUT `controls.CLOCK`).

Rules: the offset ends by itself after its time to live, so that nothing stays behind if whoever set it is gone. The
clock jumps at each change. Times to live and `not_after` go by the true clock.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from msgspec import Struct, ValidationError, convert

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response, json_response
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.slow_syncs import MAX_TTL_S
from drillyard.inputs.documents import parse_json
from drillyard.system import environment

MAX_OFFSET_S = 10 * 365 * 86400


class Offset(Struct, frozen=True, forbid_unknown_fields=True):
    offset_s: float  # 0: the clock is right again
    ttl_s: float = 0.0
    not_after: float = math.inf  # seconds since the epoch: a member that was paused may read old requests first

    def __post_init__(self) -> None:
        if not abs(self.offset_s) <= MAX_OFFSET_S:
            raise ValueError(f"offset_s must be between -{MAX_OFFSET_S} and {MAX_OFFSET_S}")
        if self.offset_s and not 0 < self.ttl_s <= MAX_TTL_S:
            raise ValueError(f"ttl_s must be above 0 and at most {MAX_TTL_S:.0f}")


class ClockOffset:
    """The offset of one member. The times in its log follow it."""

    def __init__(self, log: Logger) -> None:
        self.on_jump: Callable[[float], None] = lambda by_s: None
        self._log = log
        self._offset_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def offset_ns(self) -> int:
        return round(self._offset_s * 10**9)

    def shift(self, offset: Offset) -> None:
        """In the place of the offset before."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if offset.offset_s:
            self._timer = asyncio.get_running_loop().call_later(offset.ttl_s, self.shift, Offset(0.0))
        if by_s := offset.offset_s - self._offset_s:
            self._offset_s = self._log.offset_s = offset.offset_s
            self.on_jump(by_s)

    async def answer(self, request: HttpRequest) -> HttpResponse:
        """A PUT sets the offset; the answer is the state then."""
        if request.method == "PUT":
            try:
                offset = convert(parse_json(request.body, "the body", endless=True), Offset)
            except (ValueError, ValidationError) as error:
                return error_response(str(error), 400)
            if environment.now() > offset.not_after:
                return error_response("this offset came too late", 409)
            self.shift(offset)
        return json_response({"offset_s": self._offset_s, "wall_s": environment.now() + self._offset_s})
