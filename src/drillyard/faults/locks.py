"""Faults that lock keys in an open transaction, which blocks other readers and writers.

With `lock-left`, the transaction's client has crashed. With `batch`, the client is alive, keeps extending the lock
TTL and eventually commits. The two faults are otherwise indistinguishable.

The transaction locks each key and writes back its current value, so the data is unchanged whether or not it commits.
Its primary key is a dedicated key that no other client writes. While the primary is locked, other clients may not
treat the remaining locks as abandoned until the TTL expires.

The undo needs only the start timestamp and the keys, which are recorded in the ledger before the first lock is taken.
The stores reject any lock request that arrives after the undo.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from drillyard.access import ClusterAccess
from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.inputs.documents import replace_surrogates
from drillyard.inputs.limits import short_repr
from drillyard.model.plurals import format_count

if TYPE_CHECKING:
    from drillyard.clients.txn import TxnClient

MAX_KEYS = 1000
SCAN_TIMEOUT_S = 30.0  # the scan waits for the locks of running transactions, which another fault may slow down
MAX_IN_FLIGHT = 16
ATTEMPTS = 3
NO_WAIT = -1
DEFAULT_JOB_NAME = "nightly-import"
LOCK_LEFT, BATCH = "lock-left", "batch"
_JOB_NAME_PATTERN = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)


async def _send_requests(client: TxnClient, command: str, requests: Iterable[tuple[bytes, Any]]) -> list[Any]:
    """Send single-key requests concurrently and return the responses in order. The requests must be idempotent."""
    from drillyard.clients.region_requests import RequestEffect

    in_flight = asyncio.Semaphore(MAX_IN_FLIGHT)

    async def send(key: bytes, request: Any) -> Any:
        async with in_flight:
            return await client.requests.send(key, command, request, client.new_deadline(), RequestEffect.IDEMPOTENT)

    return await asyncio.gather(*(send(key, request) for key, request in requests))


def parse_key_prefix(target: str) -> bytes:
    """Parse a key prefix given as text or as hex starting with 0x. Raises FaultRefused if it is invalid."""
    if replace_surrogates(target) != target:
        raise FaultRefused(f"{target!r} is not valid UTF-8", "write it in hexadecimal, starting with 0x")
    if not target.startswith("0x"):
        return target.encode()
    try:
        return bytes.fromhex(target.removeprefix("0x"))
    except ValueError:
        raise FaultRefused(f"{target!r} is not valid hexadecimal", "use two hex digits per byte") from None


def validate_job_name(text: str) -> str:
    """Return `text` if it is a valid job name, or raise FaultRefused."""
    if not _JOB_NAME_PATTERN.fullmatch(text):
        raise FaultRefused(
            f"{short_repr(text)} is not a valid job name", "use 1 to 64 letters, digits, '.', '-' or '_'"
        )
    return text


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    prefix, count = parse_key_prefix(fault.target), int(float(fault.options["keys"]))
    if not prefix:
        raise FaultRefused(
            f"{fault.kind} needs the prefix of the keys to lock", "pass a prefix such as `user` as the target"
        )
    if count > MAX_KEYS:
        raise FaultRefused(f"too many keys to lock: {count}", f"use at most {MAX_KEYS}")
    primary = prefix + b"/" + validate_job_name(str(fault.options["job"])).encode()
    cluster_id = await cluster.pd.cluster_id()
    end = prefix.rstrip(b"\xff")
    end = end[:-1] + bytes([end[-1] + 1]) if end else b""
    async with cluster.txn_client(SCAN_TIMEOUT_S) as client:
        snapshot = await client.snapshot()
        found = [key for key, _ in await snapshot.scan(prefix, end, count)]
    made = (prefix + b"%d" % number for number in range(count))
    keys = list(dict.fromkeys((primary, *found, *made)))[: count + 1]
    return {"cluster_id": cluster_id, "start": snapshot.version, "keys": [key.hex() for key in keys]}


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Lock the primary key and then the secondary keys, skipping secondaries that keep conflicting."""
    from drillyard.wire import kvrpcpb

    primary, *others = _transaction_keys(undo)
    ours = {"primary_lock": primary, "start_version": undo["start"], "lock_ttl": _ttl_ms(fault)}

    def prewrite(key: bytes, value: bytes | None, for_update_ts: int = 0) -> tuple[bytes, Any]:
        mutation = kvrpcpb.Mutation(op=kvrpcpb.Op.Del if value is None else kvrpcpb.Op.Put, key=key, value=value)
        checks = [kvrpcpb.PrewriteRequest.DO_PESSIMISTIC_CHECK] if for_update_ts else []
        return key, kvrpcpb.PrewriteRequest(
            mutations=[mutation],
            txn_size=len(others) + 1,
            for_update_ts=for_update_ts,
            pessimistic_actions=checks,
            **ours,
        )

    def lock(key: bytes, at: int) -> tuple[bytes, Any]:
        mutation = kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=key)
        return key, kvrpcpb.PessimisticLockRequest(
            mutations=[mutation], for_update_ts=at, wait_timeout=NO_WAIT, return_values=True, **ours
        )

    if await _is_other_cluster(cluster, undo):
        raise CallFailed(calls.STATUS, "a different cluster is now running at these addresses")
    async with cluster.txn_client() as client:
        (read,) = await _read_keys(client, [primary], undo["start"])
        if read.error.locked.lock_version != undo["start"]:  # a previous guard may already have locked the primary
            (answer,) = await _send_requests(
                client, "prewrite", [prewrite(primary, None if read.not_found else read.value)]
            )
            if answer.errors:
                raise CallFailed(calls.STATUS, f"the store rejected the lock: {answer.errors[0]}")
        left = others
        for _ in range(ATTEMPTS):
            at = await client.timestamps.get(client.new_deadline())
            answers = zip(
                left, await _send_requests(client, "pessimistic_lock", (lock(key, at) for key in left)), strict=True
            )
            values = {key: None if one.not_founds[0] else one.values[0] for key, one in answers if not one.errors}
            await _send_requests(client, "prewrite", (prewrite(key, value, at) for key, value in values.items()))
            left = [key for key in left if key not in values]


async def _read_keys(client: TxnClient, keys: Sequence[bytes], at: int) -> list[Any]:
    """Read the keys at timestamp `at` and return the raw responses, without waiting for locks."""
    from drillyard.wire import kvrpcpb

    return await _send_requests(client, "get", ((key, kvrpcpb.GetRequest(key=key, version=at)) for key in keys))


def _ttl_ms(fault: Fault) -> int:
    return int(float(fault.options["ttl_s"]) * 1000)


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    locked = await _find_locked_keys(cluster, undo, _transaction_keys(undo)[1:])
    return (
        f"reads are blocked on {format_count(len(locked), 'locked key')} (first: {_format_key(locked[0])})"
        if locked
        else ""
    )


async def _find_locked_keys(cluster: ClusterAccess, undo: Undo, keys: Sequence[bytes]) -> list[bytes]:
    """Return the keys that the fault's transaction currently has locked."""
    async with cluster.txn_client() as client:
        answers = await _read_keys(client, keys, await client.timestamps.get(client.new_deadline()))
    return [key for key, answer in zip(keys, answers, strict=True) if answer.error.locked.lock_version == undo["start"]]


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    if not await _is_other_cluster(cluster, undo):
        async with cluster.txn_client() as client:
            await _roll_back(client, undo["start"], _transaction_keys(undo))


async def _roll_back(client: TxnClient, start: int, keys: Iterable[bytes]) -> None:
    """Roll back the transaction on these keys. Keys that are already committed are not affected."""
    from drillyard.wire import kvrpcpb

    requests = ((key, kvrpcpb.BatchRollbackRequest(start_version=start, keys=[key])) for key in keys)
    await _send_requests(client, "batch_rollback", requests)


async def _extend_lock_ttl(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Send a heartbeat to extend the lock TTL. Return True if another client has rolled back the transaction."""
    from drillyard.clients.timestamps import physical_ms
    from drillyard.wire import kvrpcpb

    primary, start = _transaction_keys(undo)[0], undo["start"]
    async with cluster.txn_client() as client:
        age_ms = physical_ms(await client.timestamps.get(client.new_deadline())) - physical_ms(start)
        request = kvrpcpb.TxnHeartBeatRequest(
            primary_lock=primary, start_version=start, advise_lock_ttl=age_ms + _ttl_ms(fault)
        )
        (answer,) = await _send_requests(client, "txn_heart_beat", [(primary, request)])
    return bool(answer.error.HasField("txn_not_found"))


async def _commit(cluster: ClusterAccess, undo: Undo) -> None:
    """Commit the transaction, starting with the primary key, which decides the outcome.

    Keys that cannot be committed are rolled back, so that a delayed request cannot leave a lock on them.
    """
    from drillyard.wire import kvrpcpb

    if await _is_other_cluster(cluster, undo):
        return
    start, keys = undo["start"], _transaction_keys(undo)

    async def commit(some: list[bytes], at: int) -> list[bytes]:
        """Commit the given keys and return the ones that failed."""
        requests = ((key, kvrpcpb.CommitRequest(start_version=start, keys=[key], commit_version=at)) for key in some)
        answers = await _send_requests(client, "commit", requests)
        return [key for key, answer in zip(some, answers, strict=True) if answer.HasField("error")]

    async with cluster.txn_client() as client:
        await commit(keys[:1], await client.timestamps.get(client.new_deadline()))
        if at := await _commit_timestamp(client, undo):  # may have been set by an earlier attempt
            await _roll_back(client, start, await commit(keys[1:], at))
        else:
            await _roll_back(client, start, keys)


async def _commit_timestamp(client: TxnClient, undo: Undo) -> int:
    """Return the commit timestamp, or 0 if the transaction was rolled back or never locked its primary key.

    Raises CallFailed if the primary key is still locked.
    """
    from drillyard.wire import kvrpcpb

    primary = _transaction_keys(undo)[0]
    request = kvrpcpb.CheckTxnStatusRequest(primary_key=primary, lock_ts=undo["start"], rollback_if_not_exist=True)
    (answer,) = await _send_requests(client, "check_txn_status", [(primary, request)])
    if answer.lock_ttl or answer.HasField("error"):
        raise CallFailed(calls.STATUS, f"transaction {undo['start']} is still in progress")
    return int(answer.commit_version)


async def _was_rolled_back(cluster: ClusterAccess, undo: Undo) -> bool:
    if await _is_other_cluster(cluster, undo):
        return False
    async with cluster.txn_client() as client:
        return not await _commit_timestamp(client, undo)


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await _is_other_cluster(cluster, undo) or not await _find_locked_keys(cluster, undo, _transaction_keys(undo))


async def _is_other_cluster(cluster: ClusterAccess, undo: Undo) -> bool:
    return bool(await cluster.pd.cluster_id() != undo["cluster_id"])


def _transaction_keys(undo: Undo) -> list[bytes]:
    return [bytes.fromhex(key) for key in undo["keys"]]


def _format_key(key: bytes) -> str:
    text = key.decode("ascii", "replace")
    return text if text.isprintable() and "\ufffd" not in text else f"0x{key.hex()}"


def _affected_resources(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return (f"the locks on {fault.target}",)


_TARGET = "a key prefix, as text or as hex starting with 0x"
_OPTIONS = (
    FaultOption(
        "keys",
        10.0,
        f"Number of keys to lock (at most {MAX_KEYS}). Existing keys with the prefix are locked first.",
        least=1.0,
    ),
    FaultOption(
        "ttl_s",
        3600.0,
        "Lock TTL in seconds. Other clients wait this long before they roll the transaction back.",
        least=1.0,
    ),
    FaultOption("job", DEFAULT_JOB_NAME, "Name of the simulated application that owns the transaction."),
)
KINDS = (
    FaultKind(
        name=LOCK_LEFT,
        about="Leave keys locked, as if a client had crashed in the middle of a transaction.",
        target=_TARGET,
        seen="Transactions that read or write the locked keys hang, although the stores and PD are healthy.",
        undone_by="The transaction is rolled back. Resolving its locks yourself also ends the fault.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=_affected_resources,
        options=_OPTIONS,
        is_in_data=True,
    ),
    FaultKind(
        name=BATCH,
        about="Lock keys in a batch job's long-running transaction, without changing their values.",
        target=_TARGET,
        seen="Transactions that read or write the locked keys hang. Unlike with `lock-left`, the client is alive "
        "and extends the lock TTL every second.",
        undone_by="The transaction is committed. Rolling it back before then also ends the fault.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_commit,
        is_undone=_is_undone,
        resources=_affected_resources,
        hold=_extend_lock_ttl,
        was_handled=_was_rolled_back,
        options=_OPTIONS,
        is_in_data=True,
    ),
)
