"""The request that sets the fsync delay of an emulated member, or of a real server's relay."""

from __future__ import annotations

import math

from msgspec import Struct

MAX_TTL_S = 3600.0


class SyncDelayRequest(Struct, frozen=True, forbid_unknown_fields=True):
    delay_ms: float  # 0 clears the delay
    ttl_s: float = 0.0
    not_after: float = math.inf  # the request is invalid after this Unix time (a paused member may get it late)

    def __post_init__(self) -> None:
        if not 0 <= self.delay_ms < math.inf:
            raise ValueError("delay_ms must be at least 0, and finite")
        if self.delay_ms and not 0 < self.ttl_s <= MAX_TTL_S:
            raise ValueError(f"ttl_s must be above 0 and at most {MAX_TTL_S:.0f}")
