"""A client that died in a transaction: its locks stay on keys, and whoever reads these has to wait.

The transaction is prewritten and never committed, so no value changes. Its first key is one of its own, which nobody
else writes: as long as that is locked, no other client may take the rest for abandoned before their time is over. The
undo rolls it back by its timestamp and keys, which are in the ledger before the first lock is; a lock that arrives
after that is refused by the stores.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.site import ANSWER_S, Site
from drillyard.model.topology import Role

MOST_KEYS = 1000
AT_ONCE = 16
PATIENCE_S = 5.0  # with regions that change their leader
VALUE = b"never committed"


class _Client:
    """Requests for the keys of transactions, each to the store that leads the key's region."""

    def __init__(self, pd: Any, cluster_id: int, site: Site) -> None:
        self._pd, self.cluster_id, self._dial = pd, cluster_id, site.dial
        self._channels: dict[str, Any] = {}
        self._routes: list[Any] = []
        self._in_flight = asyncio.Semaphore(AT_ONCE)

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()

    async def timestamp(self) -> int:
        (physical, logical), *_ = await self._pd.timestamps(self.cluster_id, 1, timeout_s=ANSWER_S)
        return int(physical << 18 | logical)

    async def ask(self, method: Any, request: Any, key: bytes) -> Any:
        """The answer of whoever leads the key now. Raises CallFailed when nobody is found in time."""
        loop = asyncio.get_running_loop()
        over = loop.time() + PATIENCE_S
        while True:
            try:
                async with self._in_flight:
                    return await self._ask_once(method, request, key)
            except CallFailed:
                if loop.time() > over:
                    raise
            self._routes.clear()
            await asyncio.sleep(0.1)

    async def _ask_once(self, method: Any, request: Any, key: bytes) -> Any:
        from drillyard.clients.pd import ask, channel_to

        route = await self._route(key)
        request.context.CopyFrom(route.context())
        if route.address not in self._channels:
            self._channels[route.address] = channel_to(route.address, self._dial)
        call = self._channels[route.address].unary(method, request, timeout_s=ANSWER_S)
        answer = await ask(call, route.address, ANSWER_S)
        if answer.HasField("region_error"):
            raise CallFailed(
                calls.STATUS, f"region {route.region.id}: {answer.region_error.message or 'not led there'}"
            )
        return answer

    async def _route(self, key: bytes) -> Any:
        from drillyard.clients.tikv import Route
        from drillyard.wire import keys

        encoded = keys.encode(key)
        known = next((route for route in self._routes if route.has(encoded)), None)
        if known is not None:
            return known
        found = await self._pd.region(self.cluster_id, encoded, timeout_s=ANSWER_S)
        if not found.leader.id:
            raise CallFailed(calls.NO_LEADER, "PD knows no leader for the key's region")
        store = (await self._pd.store(self.cluster_id, found.leader.store_id, timeout_s=ANSWER_S)).store
        route = Route(found.region.start_key, found.region.end_key, found.region, found.leader, store.address)
        self._routes.append(route)
        return route


@asynccontextmanager
async def _client(site: Site) -> AsyncIterator[_Client]:
    """Through PD's leader. Raises CallFailed when there is none."""
    from drillyard.clients.pd import PdClient

    pds = [PdClient(one.name, one.addresses["client"], site.dial) for one in site.deployment.of_role(Role.PD)]
    failed = CallFailed(calls.NO_LEADER, "no PD member names a leader")
    try:
        for pd in pds:
            try:
                view = await pd.members(timeout_s=ANSWER_S)
            except CallFailed as failure:
                failed = failure
                continue
            leader = next((one for one in pds if one.name == view.leader.name), None)
            if leader is not None:
                client = _Client(leader, view.header.cluster_id, site)
                try:
                    yield client
                finally:
                    client.close()
                return
        raise failed
    finally:
        for pd in pds:
            pd.close()


def prefix_of(target: str) -> bytes:
    """The keys' prefix: a text, or bytes in hexadecimal after 0x. Raises FaultRefused."""
    if not target.startswith("0x"):
        return target.encode()
    try:
        return bytes.fromhex(target.removeprefix("0x"))
    except ValueError:
        raise FaultRefused(f"{target!r} is not a key in hexadecimal", "give two digits for each byte") from None


async def _plan(site: Site, fault: Fault) -> Undo:
    prefix, count = prefix_of(fault.target), int(float(fault.options["keys"]))
    if not prefix:
        raise FaultRefused("lock-left needs the beginning of the keys to lock", "give a prefix, such as `user`")
    if count > MOST_KEYS:
        raise FaultRefused(f"{count} keys are too many", f"give at most {MOST_KEYS}")
    async with _client(site) as client:
        start = await client.timestamp()
        found = await _existing(client, prefix, count, start)
        made = [prefix + b"%d" % number for number in range(count - len(found))]
        keys = [prefix + b"drillyard-%d" % start, *found, *made]
        return {"cluster_id": client.cluster_id, "start": start, "keys": [key.hex() for key in keys]}


async def _existing(client: _Client, prefix: bytes, count: int, at: int) -> list[bytes]:
    """The first keys with this prefix, of the region where they begin."""
    from drillyard.wire import kvrpcpb, services

    end = prefix.rstrip(b"\xff")
    end = end[:-1] + bytes([end[-1] + 1]) if end else b""
    request = kvrpcpb.ScanRequest(start_key=prefix, end_key=end, limit=count, version=at, key_only=True)
    answer = await client.ask(services.TIKV.KvScan, request, prefix)
    return [pair.key for pair in answer.pairs if pair.key]


async def _inject(site: Site, fault: Fault, undo: Undo) -> None:
    """Keys that others write or lock at the same moment are left out, but not the first."""
    from drillyard.wire import kvrpcpb, services

    primary, *others = _keys(undo)
    ttl_ms = int(float(fault.options["ttl_s"]) * 1000)

    async def lock(client: _Client, key: bytes) -> Sequence[Any]:
        request = kvrpcpb.PrewriteRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=key, value=VALUE)],
            primary_lock=primary,
            start_version=undo["start"],
            lock_ttl=ttl_ms,
            txn_size=len(others) + 1,
        )
        errors: Sequence[Any] = (await client.ask(services.TIKV.KvPrewrite, request, key)).errors
        return errors

    async with _client(site) as client:
        _check_cluster(client, undo)
        if refused := await lock(client, primary):
            raise CallFailed(calls.STATUS, f"the store does not take the lock: {refused[0]}")
        await asyncio.gather(*(lock(client, key) for key in others))


async def _effect(site: Site, fault: Fault, undo: Undo) -> str:
    async with _client(site) as client:
        locked = await _locked(client, undo, _keys(undo)[1:])
    return f"reads of {len(locked)} keys meet a lock, {_written(locked[0])} first" if locked else ""


async def _locked(client: _Client, undo: Undo, keys: Iterable[bytes]) -> list[bytes]:
    """The keys at which a read meets a lock of this transaction now."""
    from drillyard.wire import kvrpcpb, services

    at = await client.timestamp()

    async def is_locked(key: bytes) -> bool:
        answer = await client.ask(services.TIKV.KvGet, kvrpcpb.GetRequest(key=key, version=at), key)
        return bool(answer.error.locked.lock_version == undo["start"])

    wanted = list(keys)
    found = await asyncio.gather(*map(is_locked, wanted))
    return [key for key, locked in zip(wanted, found, strict=True) if locked]


async def _undo(site: Site, undo: Undo) -> None:
    from drillyard.wire import kvrpcpb, services

    async with _client(site) as client:
        if client.cluster_id != undo["cluster_id"]:
            return
        asked = [
            client.ask(
                services.TIKV.KvBatchRollback,
                kvrpcpb.BatchRollbackRequest(start_version=undo["start"], keys=[key]),
                key,
            )
            for key in _keys(undo)
        ]
        await asyncio.gather(*asked)


async def _is_undone(site: Site, undo: Undo) -> bool:
    async with _client(site) as client:
        return client.cluster_id != undo["cluster_id"] or not await _locked(client, undo, _keys(undo))


def _check_cluster(client: _Client, undo: Undo) -> None:
    if client.cluster_id != undo["cluster_id"]:
        raise CallFailed(calls.STATUS, "another cluster answers at these addresses")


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
        things=lambda site, fault: (f"the locks on {fault.target}",),
        options=(
            FaultOption("keys", 10.0, "How many keys, those that exist first.", least=1.0),
            FaultOption("ttl_s", 3600.0, "How long the locks keep others from rolling it back.", least=1.0),
        ),
        is_in_data=True,
    ),
)
