"""A client that died in a transaction: its locks stay on keys, and whoever reads these has to wait.

The transaction is prewritten and never committed, so no value changes. Its first key is one of its own, which nobody
else writes: as long as that is locked, no other client may take the rest for abandoned before their time is over. The
undo rolls it back by its timestamp and keys, which are in the ledger before the first lock is; a lock that arrives
after that is refused by the stores.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from drillyard.access import ClusterAccess
from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.inputs.documents import storable

if TYPE_CHECKING:
    from drillyard.clients.txn import TxnClient

MOST_KEYS = 1000
AT_ONCE = 16
VALUE = b"never committed"


async def _ask_each(client: TxnClient, command: str, requests: Iterable[tuple[bytes, Any]]) -> list[Any]:
    """The answers to requests about one key each. All of them may be repeated."""
    from drillyard.clients.region_requests import RequestEffect

    in_flight = asyncio.Semaphore(AT_ONCE)

    async def ask(key: bytes, request: Any) -> Any:
        async with in_flight:
            return await client.requests.ask(key, command, request, client.until(), RequestEffect.IDEMPOTENT)

    return await asyncio.gather(*(ask(key, request) for key, request in requests))


def prefix_of(target: str) -> bytes:
    """The keys' prefix: a text, or bytes in hexadecimal after 0x. Raises FaultRefused."""
    if storable(target) != target:
        raise FaultRefused(f"{target!r} is not UTF-8", "give its bytes in hexadecimal, after 0x")
    if not target.startswith("0x"):
        return target.encode()
    try:
        return bytes.fromhex(target.removeprefix("0x"))
    except ValueError:
        raise FaultRefused(f"{target!r} is not a key in hexadecimal", "give two digits for each byte") from None


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    prefix, count = prefix_of(fault.target), int(float(fault.options["keys"]))
    if not prefix:
        raise FaultRefused("lock-left needs the beginning of the keys to lock", "give a prefix, such as `user`")
    if count > MOST_KEYS:
        raise FaultRefused(f"{count} keys are too many", f"give at most {MOST_KEYS}")
    cluster_id = await cluster.pd.cluster_id()
    async with cluster.transactions() as client:
        start = await client.timestamps.get(client.until())
        found = await _existing(client, prefix, count, start)
    made = [prefix + b"%d" % number for number in range(count - len(found))]
    keys = [prefix + b"drillyard-%d" % start, *found, *made]
    return {"cluster_id": cluster_id, "start": start, "keys": [key.hex() for key in keys]}


async def _existing(client: TxnClient, prefix: bytes, count: int, at: int) -> list[bytes]:
    """The first keys with this prefix, of the region where they begin."""
    from drillyard.wire import kvrpcpb

    end = prefix.rstrip(b"\xff")
    end = end[:-1] + bytes([end[-1] + 1]) if end else b""
    request = kvrpcpb.ScanRequest(start_key=prefix, end_key=end, limit=count, version=at, key_only=True)
    answer = await client.requests.ask(prefix, "scan", request, client.until())
    return [pair.key for pair in answer.pairs if pair.key]


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Keys that others write or lock at the same moment are left out, but not the first."""
    from drillyard.wire import kvrpcpb

    primary, *others = _keys(undo)

    def prewrite(key: bytes) -> tuple[bytes, Any]:
        return key, kvrpcpb.PrewriteRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=key, value=VALUE)],
            primary_lock=primary,
            start_version=undo["start"],
            lock_ttl=int(float(fault.options["ttl_s"]) * 1000),
            txn_size=len(others) + 1,
        )

    if await _is_other_cluster(cluster, undo):
        raise CallFailed(calls.STATUS, "another cluster answers at these addresses")
    async with cluster.transactions() as client:
        (answer,) = await _ask_each(client, "prewrite", [prewrite(primary)])
        if answer.errors:
            raise CallFailed(calls.STATUS, f"the store does not take the lock: {answer.errors[0]}")
        await _ask_each(client, "prewrite", map(prewrite, others))


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    locked = await _locked(cluster, undo, _keys(undo)[1:])
    return f"reads of {len(locked)} keys meet a lock, {_written(locked[0])} first" if locked else ""


async def _locked(cluster: ClusterAccess, undo: Undo, keys: Sequence[bytes]) -> list[bytes]:
    """The keys at which a read meets a lock of this transaction now."""
    from drillyard.wire import kvrpcpb

    async with cluster.transactions() as client:
        at = await client.timestamps.get(client.until())
        answers = await _ask_each(client, "get", ((key, kvrpcpb.GetRequest(key=key, version=at)) for key in keys))
    return [key for key, answer in zip(keys, answers, strict=True) if answer.error.locked.lock_version == undo["start"]]


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    from drillyard.wire import kvrpcpb

    if not await _is_other_cluster(cluster, undo):
        requests = ((key, kvrpcpb.BatchRollbackRequest(start_version=undo["start"], keys=[key])) for key in _keys(undo))
        async with cluster.transactions() as client:
            await _ask_each(client, "batch_rollback", requests)


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await _is_other_cluster(cluster, undo) or not await _locked(cluster, undo, _keys(undo))


async def _is_other_cluster(cluster: ClusterAccess, undo: Undo) -> bool:
    return bool(await cluster.pd.cluster_id() != undo["cluster_id"])


def _keys(undo: Undo) -> list[bytes]:
    return [bytes.fromhex(key) for key in undo["keys"]]


def _written(key: bytes) -> str:
    text = key.decode("ascii", "replace")
    return text if text.isprintable() and "\ufffd" not in text else f"0x{key.hex()}"


KINDS = (
    FaultKind(
        name="lock-left",
        about="Leave the locks of a client that died in a transaction.",
        target="a prefix of keys, as a text or as 0x and hexadecimal digits",
        seen="Transactions that read or write these keys hang; the stores and PD are healthy.",
        undone_by="The transaction is rolled back, by the undo or by whoever resolves its locks.",
        plan=_plan,
        inject=_inject,
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the locks on {fault.target}",),
        options=(
            FaultOption("keys", 10.0, "How many keys, those that exist first.", least=1.0),
            FaultOption("ttl_s", 3600.0, "How long the locks keep others from rolling it back.", least=1.0),
        ),
        is_in_data=True,
    ),
)
