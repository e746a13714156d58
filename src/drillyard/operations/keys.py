"""Read and write single keys of a running deployment (RawKV), for a quick check without a program.

Rules: what certainly did not happen is tried again for some seconds, so a new leader is no failure. A write that may
have happened is never repeated. Only the deployment's own cluster is asked, because ports are used again.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, NotServed
from drillyard.model.deployment import name_option
from drillyard.model.observation import AttemptResult
from drillyard.system.waiting import Deadline, until

if TYPE_CHECKING:
    from drillyard.clients.tikv import CallResult, RawClient

PATIENCE_S = 5.0
CALL_S = 2.0
Pairs = tuple[tuple[bytes, bytes], ...]


async def get(cluster: ClusterAccess, key: bytes) -> bytes | None:
    """The value of the key, or None if there is no such key."""
    return (await _served(cluster, "read", lambda client: client.get(key))).value


async def put(cluster: ClusterAccess, key: bytes, value: bytes) -> None:
    await cluster.refresh()
    await cluster.check_raw_writes()
    await _served(cluster, "written", lambda client: client.put(key, value))


async def scan(cluster: ClusterAccess, start: bytes, end: bytes, limit: int) -> Pairs:
    """Up to `limit` keys from `start` up to `end` (empty: no end), with their values."""
    if limit < 1:
        raise Misuse(f"a scan of {limit} keys reads nothing", "give a limit from 1 on")
    if end and end <= start:
        raise Misuse("the end of the range is not behind its start", "give the smaller key first")
    return (await _served(cluster, "read", lambda client: client.scan(start, end, min(limit, 1 << 31)))).pairs


async def _served(cluster: ClusterAccess, what: str, ask: Callable[[RawClient], Awaitable[CallResult]]) -> CallResult:
    """The answer to a request. `what` says what is done to the keys."""
    # Imported late: the RPC library is not cheap.
    from drillyard.clients.tikv import ERROR

    await cluster.running()
    patience = Deadline.after(cluster.clock, PATIENCE_S)
    async with cluster.raw(CALL_S) as client:

        async def attempt() -> CallResult | None:
            outcome = await ask(client)
            is_tried_again = outcome.result is AttemptResult.FAILED and outcome.kind != ERROR and patience.left_s
            return None if is_tried_again else outcome

        outcome = await until(attempt, Deadline(cluster.clock, math.inf))  # an attempt ends by itself
    assert outcome is not None
    if outcome.is_ok:
        return outcome
    problem = f"could not be {what}" if outcome.result is AttemptResult.FAILED else f"may or may not be {what}"
    raise NotServed(
        f"it {problem}: {outcome.reason}", f"`drillyard verify{name_option(cluster.name)}` says what is wrong"
    )
