"""A model of the transactions in client-rust 0.4.0 (`src/transaction`, `src/request/plan.rs`).

It offers the methods of `go_client` that the bank uses. These differences from client-go matter to a store:

- The primary is the first key that was written or locked.
- Async and one-phase commits set no minimum or maximum commit timestamp, and retries are not flagged.
- Locks, including pessimistic locks, are resolved for a whole region. A reader waits until no lock remains.
- Each request is tried ten times, and is sharded again after each region error.

When the client reports a lost response as a failure, `Failed.is_certain` is False.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from drillyard.emulator.simulation.event_loop import Process
from drillyard.wire import kvrpcpb
from drillyard.wire.keys import decode
from drillyard.wire.rpc import RpcError
from drillyard.wire.services import TIKV
from transactions.cluster import Cluster
from transactions.go_client import Conflict, Failed, NotLocked, Options, gather, quietly
from transactions.locks import MAX_TS, Unexpected, physical
from transactions.routing import Backoffer, GaveUp, Location, RegionCache

Op = kvrpcpb.Op
ATTEMPTS = 10
LONGEST_MS = 500


class Retries:
    """Exponential backoff that starts at 2 ms and allows ten retries."""

    def __init__(self, used: int = 0) -> None:
        self._used = used

    def copy(self) -> Retries:
        return Retries(self._used)

    async def wait(self, error: object) -> None:
        if self._used >= ATTEMPTS:
            raise GaveUp(str(error)[:80])
        self._used += 1
        await asyncio.sleep(min(LONGEST_MS, 1 << self._used) / 1000)


class RustClient:
    def __init__(self, process: Process, cluster: Cluster, options: Options) -> None:
        self.process = process
        self.options = options
        self.cache = RegionCache(process, cluster)
        self.was_lost = 0  # the number of requests with an unknown outcome
        self._known: dict[int, int] = {}  # start timestamp -> commit timestamp, or 0 for a rollback

    async def timestamp(self) -> int:
        return await self.cache.pd.timestamp()

    async def begin(self) -> RustTxn:
        return RustTxn(self, await self.timestamp())

    def snapshot(self, at: int) -> RustSnapshot:
        return RustSnapshot(self, at)

    # ---- requests ----

    async def send(self, method: Any, parts: list[Any], make: Callable[[list[Any]], Any], key_of: Any) -> list[Any]:
        """Send one request per region and return the responses, retrying after region errors and locks."""
        answers: list[Any] = []
        await self._send(method, parts, (make, key_of), answers, Retries())
        return answers

    async def _send(self, method: Any, parts: list[Any], how: Any, answers: list[Any], retries: Retries) -> None:
        make, key_of = how
        groups = await self.cache.group(Backoffer(self.process, 60_000), sorted(parts, key=key_of), key_of)

        async def one(location: Location, group: list[Any]) -> None:
            mine = retries.copy()
            answer = await self._attempt(method, make(group), location, mine)
            if answer is None:
                await self._send(method, group, how, answers, mine)
            else:
                answers.append(answer)

        await gather([one(location, group) for location, group in groups])

    async def _attempt(self, method: Any, request: Any, location: Location, retries: Retries) -> Any:
        """Send a request and resolve any blocking locks. Return None if it must be sharded again."""
        waits = Retries()
        while True:
            answer = await self._call(method, request, location, retries)
            if answer is None:
                return None
            locks = _locks_in(answer)
            if not locks:
                return answer
            if await self._resolve(locks):
                await waits.wait("locks")

    async def _call(self, method: Any, request: Any, location: Location, retries: Retries) -> Any:
        cache = self.cache
        request.context.region_id = location.region.id
        request.context.region_epoch.CopyFrom(location.region.region_epoch)
        request.context.peer.CopyFrom(location.leader)
        server = cache.cluster.stores[location.leader.store_id]
        try:
            answer = await cache.cluster.calls.unary(self.process, server, method, request, self.options.timeout_s)
        except RpcError as error:
            self.was_lost += 1
            cache.invalidate(location)
            await retries.wait(error)
            return None
        if not answer.HasField("region_error"):
            return answer
        error = answer.region_error
        if error.HasField("stale_command") or error.HasField("region_not_found"):
            self.was_lost += 1
        if error.HasField("server_is_busy") or error.HasField("max_timestamp_not_synced"):
            raise GaveUp(error.message)
        leader = error.not_leader.leader
        if leader.id:
            location.leader = leader
        else:
            cache.invalidate(location)
        await retries.wait(error.message)
        return None

    # ---- locks ----

    async def _resolve(self, locks: list[Any]) -> int:
        """Resolve the locks, and return how many belong to live transactions."""
        now = await self.timestamp()
        alive = 0
        cleaned: set[Any] = set()
        for lock in locks:
            start_ts = lock.lock_version
            location = await self.cache.locate(Backoffer(self.process, 60_000), lock.key)
            if (start_ts, location.id) in cleaned:
                continue
            end = self._known.get(start_ts)
            if end is None:
                end = await self._end_of(lock, now)
            if end is None:
                alive += 1
                continue
            make = lambda _, start=start_ts, end=end: kvrpcpb.ResolveLockRequest(  # noqa: E731
                start_version=start, commit_version=end
            )
            for answer in await self.send(TIKV.KvResolveLock, [lock.key], make, _itself):
                if answer.HasField("error"):
                    raise Unexpected(f"resolving {start_ts} at {end}: {answer.error}")
            cleaned.add((start_ts, location.id))
        return alive

    async def _end_of(self, lock: Any, now: int) -> int | None:
        """Return the commit timestamp, 0 after a rollback, or None while the transaction is alive."""
        rolls_back, retries = False, Retries()
        while True:
            request = kvrpcpb.CheckTxnStatusRequest(
                primary_key=lock.primary_lock,
                lock_ts=lock.lock_version,
                caller_start_ts=now,
                current_ts=now if lock.lock_ttl else MAX_TS,
                rollback_if_not_exist=rolls_back,
                resolving_pessimistic_lock=lock.lock_type == Op.PessimisticLock,
                verify_is_primary=True,
            )
            make = lambda _, request=request: request  # noqa: E731
            (answer,) = await self.send(TIKV.KvCheckTxnStatus, [lock.primary_lock], make, _itself)
            if not answer.HasField("error"):
                break
            if not answer.error.HasField("txn_not_found"):
                raise Failed(answer.error)
            if physical(lock.lock_version) + lock.lock_ttl <= physical(await self.timestamp()):
                rolls_back = True
            elif lock.lock_type == Op.PessimisticLock:
                return None
            else:
                await retries.wait("the transaction is not found")
        if answer.lock_ttl:
            return None
        self._known[lock.lock_version] = answer.commit_version
        return int(answer.commit_version)


class RustSnapshot:
    def __init__(self, client: RustClient, at: int) -> None:
        self._client = client
        self._at = at

    async def get(self, key: bytes) -> bytes | None:
        make = lambda _: kvrpcpb.GetRequest(key=key, version=self._at)  # noqa: E731
        (answer,) = await self._client.send(TIKV.KvGet, [key], make, _itself)
        if answer.HasField("error"):
            raise Failed(answer.error)
        return None if answer.not_found else answer.value

    async def batch_get(self, keys: list[bytes]) -> dict[bytes, bytes]:
        make = lambda group: kvrpcpb.BatchGetRequest(keys=group, version=self._at)  # noqa: E731
        answers = await self._client.send(TIKV.KvBatchGet, keys, make, _itself)
        return {pair.key: pair.value for answer in answers for pair in answer.pairs}

    async def scan(self, start: bytes, end: bytes, _: int = 0) -> dict[bytes, bytes]:
        """Scan the range with one request per region."""
        client, found = self._client, dict[bytes, bytes]()
        while start < end:
            location = await client.cache.locate(Backoffer(client.process, 60_000), start)
            stop = min(end, decode(location.end)[0]) if location.end else end
            request = kvrpcpb.ScanRequest(start_key=start, end_key=stop, limit=1 << 20, version=self._at)
            (answer,) = await client.send(TIKV.KvScan, [start], lambda _, request=request: request, _itself)
            if answer.HasField("error"):  # the region has shrunk and no longer covers the range
                client.cache.invalidate(location)
                continue
            found |= {pair.key: pair.value for pair in answer.pairs}
            start = stop
        return found


class RustTxn:
    def __init__(self, client: RustClient, start_ts: int) -> None:
        self.start_ts = start_ts
        self.way = ""
        self.snapshot = client.snapshot(start_ts)
        self._client = client
        self._options = client.options
        self._for_update_ts = 0
        self._primary = b""
        self._locked: dict[bytes, None] = {}
        self._buffer: dict[bytes, bytes] = {}
        self._began_s = client.process.loop.time()
        self._heartbeat: asyncio.Task[None] | None = None

    def put(self, key: bytes, value: bytes) -> None:
        self._primary = self._primary or key
        self._buffer[key] = value

    @property
    def _elapsed_ms(self) -> int:
        return int((self._client.process.loop.time() - self._began_s) * 1000)

    # ---- pessimistic locks ----

    async def lock(self, keys: list[bytes], wait_ms: int) -> dict[bytes, bytes | None]:
        client = self._client
        at = await client.timestamp()
        self._for_update_ts = max(self._for_update_ts, at)
        values: dict[bytes, bytes | None] = {}

        def make(group: list[bytes]) -> Any:
            return kvrpcpb.PessimisticLockRequest(
                mutations=[kvrpcpb.Mutation(op=Op.PessimisticLock, key=key) for key in group],
                primary_lock=self._primary or keys[0],
                start_version=self.start_ts,
                lock_ttl=self._options.managed_ttl_ms,
                for_update_ts=at,
                return_values=True,
            )

        try:
            answers = await client.send(TIKV.KvPessimisticLock, keys, make, _itself)
            for answer in answers:
                _check(answer.errors)
        except (GaveUp, Conflict, Failed, NotLocked):
            client.process.run(quietly(self._release(keys, at)))
            raise
        # The model reads the values again, because responses arrive in any order.
        self._primary = self._primary or keys[0]
        self._locked |= dict.fromkeys(keys)
        if self._heartbeat is None:
            self._heartbeat = client.process.run(quietly(self._beat()))
        values |= await client.snapshot(at).batch_get(keys)
        return values

    async def _release(self, keys: list[bytes], for_update_ts: int) -> None:
        make = lambda group: kvrpcpb.PessimisticRollbackRequest(  # noqa: E731
            start_version=self.start_ts, for_update_ts=for_update_ts, keys=group
        )
        await self._client.send(TIKV.KVPessimisticRollback, keys, make, _itself)

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(self._options.managed_ttl_ms / 2000)
            ttl = self._elapsed_ms + self._options.managed_ttl_ms
            make = lambda _, ttl=ttl: kvrpcpb.TxnHeartBeatRequest(  # noqa: E731
                primary_lock=self._primary, start_version=self.start_ts, advise_lock_ttl=ttl
            )
            await self._client.send(TIKV.KvTxnHeartBeat, [self._primary], make, _itself)

    def _stop(self) -> None:
        if self._heartbeat is not None:
            self._heartbeat.cancel()

    async def roll_back(self) -> None:
        self._stop()
        keys = list({**self._locked, **dict.fromkeys(self._buffer)})
        if not keys:
            return
        if self._options.is_pessimistic:
            await self._release(keys, self._for_update_ts)
            return
        make = lambda group: kvrpcpb.BatchRollbackRequest(start_version=self.start_ts, keys=group)  # noqa: E731
        await self._client.send(TIKV.KvBatchRollback, keys, make, _itself)

    # ---- commit ----

    async def commit(self) -> int:
        client = self._client
        lost = client.was_lost
        mutations = [kvrpcpb.Mutation(op=Op.Put, key=key, value=value) for key, value in self._buffer.items()]
        mutations += [kvrpcpb.Mutation(op=Op.Lock, key=key) for key in self._locked if key not in self._buffer]
        if not mutations:
            return 0
        if self._heartbeat is None:
            self._heartbeat = client.process.run(quietly(self._beat()))
        keys = [mutation.key for mutation in mutations]
        try:
            answers = await self._prewrite(mutations)
            if self._options.one_pc and len(answers) == 1:
                if not answers[0].one_pc_commit_ts:
                    raise Failed("the store rejected one-phase commit")
                self.way = "one phase"
                return int(answers[0].one_pc_commit_ts)
            if self._options.async_commit:
                self.way = "asynchronously"
                commit_ts = max(answer.min_commit_ts for answer in answers)
            else:
                commit_ts = await self._commit_primary()
                keys.remove(self._primary)
        except (GaveUp, Conflict, Failed) as error:
            is_certain = client.was_lost == lost and not isinstance(error, GaveUp)
            client.process.run(quietly(self.roll_back()))
            raise Failed(repr(error), is_certain=is_certain) from error
        finally:
            self._stop()
        if keys:
            client.process.run(quietly(self._commit(keys, commit_ts)))
        return commit_ts

    async def _prewrite(self, mutations: list[Any]) -> list[Any]:
        others = [mutation.key for mutation in mutations if mutation.key != self._primary]

        def make(group: list[Any]) -> Any:
            request = kvrpcpb.PrewriteRequest(
                mutations=group,
                primary_lock=self._primary,
                start_version=self.start_ts,
                lock_ttl=self._options.lock_ttl_ms + self._elapsed_ms,
                txn_size=MAX_TS,
                use_async_commit=self._options.async_commit,
                try_one_pc=self._options.one_pc and len(group) == len(mutations),
                secondaries=others,
            )
            if self._options.is_pessimistic:
                request.for_update_ts = self._for_update_ts
                request.pessimistic_actions.extend([kvrpcpb.PrewriteRequest.DO_PESSIMISTIC_CHECK] * len(group))
            return request

        answers = await self._client.send(TIKV.KvPrewrite, mutations, make, lambda mutation: mutation.key)
        for answer in answers:
            _check(answer.errors)
        return answers

    async def _commit_primary(self) -> int:
        while True:
            commit_ts = await self._client.timestamp()
            (answer,) = await self._commit([self._primary], commit_ts)
            if not answer.HasField("error"):
                return commit_ts
            if not answer.error.HasField("commit_ts_expired"):
                raise Failed(answer.error)

    async def _commit(self, keys: list[bytes], commit_ts: int) -> list[Any]:
        make = lambda group: kvrpcpb.CommitRequest(  # noqa: E731
            start_version=self.start_ts, commit_version=commit_ts, keys=group
        )
        return await self._client.send(TIKV.KvCommit, keys, make, _itself)


# ---- helpers ----


def _itself(key: bytes) -> bytes:
    return key


def _locks_in(answer: Any) -> list[Any]:
    fields = answer.DESCRIPTOR.fields_by_name
    errors = list(answer.errors) if "errors" in fields else [answer.error] if "error" in fields else []
    errors += [pair.error for pair in answer.pairs] if "pairs" in fields else []
    return [error.locked for error in errors if error.HasField("locked")]


def _check(errors: Any) -> None:
    for error in errors:
        if error.HasField("deadlock"):
            raise NotLocked("deadlock")
        if error.HasField("conflict"):
            raise Conflict(str(error.conflict.reason))
        raise Failed(error)
