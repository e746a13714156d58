"""Finds the TiKV member that is the leader of the region containing a given key.

PD's record of a leader can be out of date, for example just after a store has died. This module therefore reads the
key and reports which store served the read.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.clients.api_versions import detect_txn_key_prefix
from drillyard.clients.calls import CallFailed
from drillyard.errors import Misuse, NotServed
from drillyard.model.deployment import format_name_option
from drillyard.system.waiting import Deadline, poll_until
from drillyard.wire import kvrpcpb

REQUEST_TIMEOUT_S = 2.0


async def find_leader(cluster: ClusterAccess, key: bytes, timeout_s: float, *, transactional: bool = False) -> str:
    """Return the leader's member name, waiting up to `timeout_s` for an election. Raises `NotServed`."""
    if not isinstance(key, bytes):
        raise Misuse(f"the key must be bytes, not {type(key).__name__}", 'pass a value such as b"cart"')
    deployment = await cluster.require_running()
    read = _read_transactional if transactional else _read_raw
    reason = "no store responded"

    async def attempt() -> str | None:
        nonlocal reason
        try:
            address = await read(cluster, key)
        except CallFailed as failure:
            reason = failure.text
            return None
        reason = f"the store at {address} is not a member of {cluster.name}"
        return next((member.name for member in deployment.members if member.address == address), None)

    leader = await poll_until(attempt, Deadline.after(cluster.clock, timeout_s))
    if leader is None:
        fix = f"run `drillyard verify{format_name_option(cluster.name)}` to find the cause"
        raise NotServed(f"found no leader for the key within {timeout_s:g} s: {reason}", fix)
    return leader


async def _read_raw(cluster: ClusterAccess, key: bytes) -> str:
    """Read a RawKV key, and return the address of the store that served it."""
    async with cluster.raw_client(REQUEST_TIMEOUT_S) as client:
        result = await client.get(key)
    if not result.is_ok:
        raise CallFailed(result.kind, result.reason)
    return result.store


async def _read_transactional(cluster: ClusterAccess, key: bytes) -> str:
    """Read a transactional key, and return the address of the store that served it."""
    async with cluster.txn_client(REQUEST_TIMEOUT_S) as client:
        key = await detect_txn_key_prefix(client.requests, key, client.new_deadline()) + key
        # No lock can block a read at the oldest timestamp.
        await client.requests.send(key, "get", kvrpcpb.GetRequest(key=key, version=1), client.new_deadline())
        return (await client.requests.find_route(key)).address
