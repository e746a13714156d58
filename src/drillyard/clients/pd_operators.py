"""Tell from PD's scheduling operators whether a removal or the balancing is making progress."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from drillyard.clients.pd_requests import PdHttpError
from drillyard.clients.response_parsing import as_list

RECENT_S = 120


@dataclass(frozen=True, slots=True)
class RecentOperators:
    """The descriptions of the operators that are running, and of those that ended in the last `RECENT_S`."""

    running: tuple[str, ...]
    ended: tuple[str, ...]

    def is_emptying(self, store_id: int) -> bool:
        """True if a replica has lately left the store. A running move counts unless all recent ones have failed."""
        step = re.compile(rf"remove peer on store {store_id}\b")
        if ended := list(filter(step.search, self.ended)):
            return any(" finished" in one for one in ended)
        return any(map(step.search, self.running))

    def is_balancing(self, kind: str) -> bool:
        """`kind` is "leader" or "region"."""
        return any(one.startswith(f"balance-{kind}") for one in (*self.running, *self.ended))


async def read_recent_operators(pd_get: Callable[[str], Awaitable[Any]], now: float) -> RecentOperators:
    """Raises CallFailed. The running operators are read first, so one that ends meanwhile is not missed."""
    running = await pd_get("/operators")
    try:
        ended = await pd_get(f"/operators/records?from={int(now - RECENT_S)}")
    except PdHttpError as error:
        if "operator not found" not in error.text:  # this is how PD reports an empty list
            raise
        ended = None
    return RecentOperators(tuple(map(str, as_list(running))), tuple(map(str, as_list(ended))))
