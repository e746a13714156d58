"""Read and write RawKV keys on a running cluster, for quick checks without a client program.

A request that definitely had no effect is retried for a few seconds, so a leader change does not cause an error. A
write with an unknown outcome is never retried. The cluster ID is checked, because another cluster may have reused the
ports.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, NotServed
from drillyard.model.deployment import format_name_option
from drillyard.model.observation import AttemptResult
from drillyard.system.waiting import Deadline, poll_until

if TYPE_CHECKING:
    from drillyard.clients.tikv import CallResult, RawClient

RETRY_TIMEOUT_S = 5.0
CALL_TIMEOUT_S = 2.0
Pairs = tuple[tuple[bytes, bytes], ...]


async def get(cluster: ClusterAccess, key: bytes) -> bytes | None:
    """Return the key's value, or None if the key does not exist."""
    return (await _request_with_retries(cluster, "read", lambda client: client.get(key))).value


async def put(cluster: ClusterAccess, key: bytes, value: bytes) -> None:
    await cluster.refresh()
    await cluster.require_raw_write_permission()
    await _request_with_retries(cluster, "written", lambda client: client.put(key, value))


async def scan(cluster: ClusterAccess, start: bytes, end: bytes, limit: int) -> Pairs:
    """Return up to `limit` key-value pairs in the range [start, end). An empty `end` means no upper bound."""
    if limit < 1:
        raise Misuse(f"invalid scan limit {limit}", "use a limit of at least 1")
    if end and end <= start:
        raise Misuse("the end key must be greater than the start key", "give the smaller key first")
    return (
        await _request_with_retries(cluster, "read", lambda client: client.scan(start, end, min(limit, 1 << 31)))
    ).pairs


async def _request_with_retries(
    cluster: ClusterAccess, what: str, ask: Callable[[RawClient], Awaitable[CallResult]]
) -> CallResult:
    """Run a request with retries and return its result. `what` is "read" or "written", for the error message."""
    # Imported lazily, because the RPC library is slow to load.
    from drillyard.clients.tikv import ERROR

    await cluster.require_running()
    patience = Deadline.after(cluster.clock, RETRY_TIMEOUT_S)
    async with cluster.raw_client(CALL_TIMEOUT_S) as client:

        async def attempt() -> CallResult | None:
            outcome = await ask(client)
            is_tried_again = outcome.result is AttemptResult.FAILED and outcome.kind != ERROR and patience.left_s
            return None if is_tried_again else outcome

        outcome = await poll_until(attempt, Deadline(cluster.clock, math.inf))  # each attempt has its own timeout
    assert outcome is not None
    if outcome.is_ok:
        return outcome
    problem = f"could not be {what}" if outcome.result is AttemptResult.FAILED else f"may or may not have been {what}"
    raise NotServed(
        f"the data {problem}: {outcome.reason}",
        f"run `drillyard verify{format_name_option(cluster.name)}` to find the cause",
    )
