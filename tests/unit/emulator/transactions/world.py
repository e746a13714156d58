"""A seeded bank simulation with accounts in several regions, realistic clients and random faults.

Each transfer moves money among a few or hundreds of accounts, so the total is constant. After the fault phase, every
account must become unlocked within a time limit, and the whole history is checked.
"""

from __future__ import annotations

import asyncio
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.simulation.calls import NO_FAULTS, RpcFaultRates
from drillyard.emulator.simulation.event_loop import Process, close_processes
from drillyard.emulator.simulation.world import MILLISECOND_US, SECOND_US, FaultRates, InvariantViolation, World
from drillyard.emulator.store.mvcc import Lock, decode_lock
from drillyard.emulator.store.state import ColumnFamily, Span
from drillyard.emulator.tikv.lock_waits import WaitLimits
from drillyard.wire import keys
from drillyard.wire.method import Method
from drillyard.wire.services import TIKV
from transactions.cluster import Cluster
from transactions.gc_worker import GcWorker
from transactions.go_client import (
    Conflict,
    Failed,
    GoClient,
    GoTxn,
    NotLocked,
    Options,
    Undetermined,
)
from transactions.judge import MAX_TS, HistoryChecker, ObservedPairs, Transfer, Value, unpack
from transactions.locks import Unexpected, Version
from transactions.routing import GaveUp
from transactions.rust_client import RustClient

FAILPOINT_METHODS = (None, TIKV.KvPrewrite, TIKV.KvCommit, TIKV.KvPessimisticLock)
REQUESTS_LAST_MS = 3_000  # the maximum age of a request when garbage collection is on
OPENING = 100
STATEMENTS = 4  # attempts per statement


class Scale(Struct, frozen=True):
    """The size and fault profile of a simulation. Fields left as None are chosen at random."""

    accounts: int | None = None
    clients: int = 6
    fault_phase_s: int = 6
    borders: int | None = None  # the number of region boundaries
    pause_ms: int | None = None  # the maximum time between faults
    faults: RpcFaultRates | None = None
    deaths: int | None = None  # client crashes per 1000 failpoints
    client_options: dict[str, Any] = {}  # option overrides for all clients
    collects: bool | None = None  # whether garbage collection runs
    rust: int = 250  # client-rust clients per 1000 clients


class BankWorld:
    def __init__(self, seed: int, scale: Scale | None = None) -> None:
        self.scale = scale = scale or Scale()
        self.world = World(seed)
        random = self.world.random
        self.world.fault_rates = FaultRates(
            turn_us=random.pick((20, 100)),
            delay_us=random.pick((100, 1000, 5000)),
            straggling=random.pick((0, 20, 100)),
        )
        self.judge = HistoryChecker(self.world)
        self.cluster = Cluster(self.world, lambda storage: ObservedPairs(storage, self.judge))
        # client-rust cannot resolve in-memory locks
        self.cluster.wait_limits = WaitLimits(in_memory=not scale.rust)
        self.cluster.regions.round_us = random.pick((200, 2_000, 20_000))
        count = scale.accounts or random.pick((3, 8, 40, 250))
        self.accounts = [b"a%04d" % number for number in range(count)]
        self.clients: list[BankClient] = []
        self._tellers: list[Teller] = []
        self.counts: dict[str, int] = {}
        self._in_fault_phase = False
        self._collects = random.with_probability(300) if scale.collects is None else scale.collects
        self._deaths = scale.deaths or random.pick((1, 5, 20))
        self._pause_ms = scale.pause_ms or random.pick((100, 500, 2_000))

    def run(self) -> None:
        try:
            self._run_phases()
        except Exception as failure:
            at_s = self.world.now_us / SECOND_US
            again = f"PYTHONPATH=tests/unit/emulator python -m transactions {self.world.seed} --log"
            failure.add_note(f"seed {self.world.seed}, at {at_s:.3f} s; replay with: {again}")
            raise
        finally:
            close_processes((*self.cluster.stores.values(), *self.clients, *self._tellers))

    def _run_phases(self) -> None:
        world, random, cluster = self.world, self.world.random, self.cluster
        borders = sorted({random.pick(self.accounts[1:]) for _ in range(self._draw_borders())})
        cluster.found([keys.encode(key) for key in borders])
        self._open_accounts()
        cluster.calls.faults = self.scale.faults or self._draw_faults()
        if self._collects:
            collector = Collector(97, self)
            self._tellers.append(collector)
            collector.run(collector.work())
        cluster.calls.on_answer = self._on_failpoint
        cluster.pd.on_timestamp = self._on_failpoint
        self._in_fault_phase = True
        for number in range(self.scale.clients):
            client = BankClient(100 + number, self)
            self.clients.append(client)
            client.start()
        world.schedule(random.below(SECOND_US), self._inject)
        world.run(world.now_us + self.scale.fault_phase_s * SECOND_US)
        world.log("the faults are over")
        self._in_fault_phase = False
        cluster.calls.faults = NO_FAULTS
        self._heal()
        self.judge.judge()

    def _draw_borders(self) -> int:
        return self.world.random.pick((0, 1, 3)) if self.scale.borders is None else self.scale.borders

    def _draw_faults(self) -> RpcFaultRates:
        random = self.world.random
        return RpcFaultRates(
            broken=random.pick((0, 10, 50)),
            unanswered=random.pick((0, 10, 50)),
            repeated=random.pick((0, 50, 300)),
            late=random.pick((0, 5, 20)),
            silent=random.pick((0, 200)),
            latest_ms=100 if self._collects else random.pick((100, 3_000)),
        )

    def _open_accounts(self) -> None:
        teller = Teller(99, self)

        async def fill() -> None:
            txn = await teller.client.begin()
            transfer = Transfer(txn.start_ts, client="teller")
            self.judge.transfers.append(transfer)
            for account in self.accounts:
                transfer.wrote[account] = Value(OPENING, 1, txn.start_ts)
                txn.put(account, transfer.wrote[account].pack())
            self.judge.record_outcome(transfer, "committed", await txn.commit())

        self._finish(teller, fill(), 10)

    def _finish(self, process: Process, work: Any, within_s: int) -> None:
        """Run `work` to completion, or raise a liveness violation after `within_s` seconds."""
        self._tellers.append(process)
        task = process.run(work)
        if not self.world.run(self.world.now_us + within_s * SECOND_US, task.done, 10 * MILLISECOND_US):
            left = "; ".join(f"{key!r} {lock}" for key, lock in self._locks(3)) or "no locks are left"
            raise InvariantViolation("liveness", f"{process} is not done after {within_s} s without faults: {left}")
        task.result()

    # ---- faults ----

    def _inject(self) -> None:
        if not self._in_fault_phase:
            return
        world, random, cluster = self.world, self.world.random, self.cluster
        world.schedule(random.below(self._pause_ms * MILLISECOND_US), self._inject)
        region_id = random.pick(sorted(cluster.regions.groups))
        fate = random.below(100)
        if fate < 40:
            cluster.move_leader(region_id, blind_us=random.pick((0, 0, 100, 2_000)) * MILLISECOND_US)
        elif fate < 55 and len(cluster.regions.groups) < 8:
            cluster.split(region_id, keys.encode(random.pick(self.accounts)))
        elif fate < 65:
            cluster.crash(random.pick(sorted(cluster.stores)), for_us=random.below(2 * SECOND_US))
        elif fate < 75:
            random.pick(list(cluster.stores.values())).stall(random.below(500 * MILLISECOND_US))
        else:
            self._kill(random.pick(self.clients))

    def _kill(self, client: BankClient) -> None:
        if client.is_up:
            self.world.log(f"{client} dies")
            client.mark_stopped()
            self.world.schedule(self.world.random.below(500 * MILLISECOND_US), client.start)

    def _on_failpoint(self, caller: Process, method: Method[Any, Any] | None = None) -> None:
        """Randomly crash or stall a client between two steps of a transaction, most often during the commit."""
        random = self.world.random
        if not self._in_fault_phase or method not in FAILPOINT_METHODS or not isinstance(caller, BankClient):
            return
        if random.with_probability(self._deaths * (10 if method is TIKV.KvCommit else 1)):
            self._kill(caller)
        elif random.with_probability(15) and caller.wakes_us <= self.world.now_us:
            caller.stall(random.below(random.pick((50, 500)) * MILLISECOND_US))

    def _heal(self) -> None:
        """Let the clients finish, then check that every account can be locked and that no lock remains."""
        self.world.run(self.world.now_us + 5 * SECOND_US)
        for client in self.clients:
            client.mark_stopped()
        teller = Teller(98, self)

        async def visit() -> None:
            for first in range(0, len(self.accounts), 20):
                await teller.visit(self.accounts[first : first + 20])
            seen = await teller.read(self.judge, await teller.client.timestamp())
            self.check_sum(seen)

        self._finish(teller, visit(), 120)
        locks = self._locks(5)
        if locks:
            raise InvariantViolation("no lock stays", f"{locks}")

    def _locks(self, limit: int) -> list[tuple[bytes, Lock]]:
        found = self.cluster.regions.pairs.scan(Span(b"", b"", ColumnFamily.LOCK), limit)
        return [(keys.decode(key)[0], decode_lock(record)) for key, record in found]

    def check_sum(self, seen: dict[bytes, Value | None]) -> None:
        total = sum(value.balance for value in seen.values() if value is not None)
        if total != OPENING * len(self.accounts):
            raise InvariantViolation("the bank's sum", f"{total} instead of {OPENING * len(self.accounts)}")

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1


class Teller(Process):
    """A simulated process with a client-go client."""

    def __init__(self, number: int, bank: BankWorld) -> None:
        super().__init__(f"client{number}", number, bank.world)
        self.bank = bank
        self.mark_started()
        self.client = GoClient(self, bank.cluster, Options(is_pessimistic=True))

    async def visit(self, accounts: list[bytes]) -> None:
        """Lock the accounts and release them again."""
        txn = await self.client.begin()
        try:
            await txn.lock(accounts, 60_000)
        except Conflict:  # a commit was still in flight
            await self.visit(accounts)
        await txn.roll_back()

    async def read(self, judge: HistoryChecker, at: int) -> dict[bytes, Value | None]:
        """Read all accounts at timestamp `at`."""
        random, accounts = self.world.random, self.bank.accounts
        snapshot = self.client.snapshot(at)
        if random.with_probability(300):
            packed = await snapshot.scan(accounts[0], accounts[-1] + b"\0", random.pick((2, 7, 256)))
        else:
            packed = await snapshot.batch_get(accounts)
        seen = {key: unpack(packed[key]) if key in packed else None for key in accounts}
        judge.see_snapshot(at, seen)
        return seen


class Collector(Teller):
    """The process that runs garbage collection for the cluster."""

    async def work(self) -> None:
        bank, world = self.bank, self.world
        worker = GcWorker(self.client)
        while bank._in_fault_phase:
            await asyncio.sleep(world.random.below(1_000) / 1000)
            starts = [client.start_ts for client in bank.clients if client.is_up and client.start_ts]
            oldest = (bank.cluster.pd.now_ms - REQUESTS_LAST_MS) << 18
            safe_point = min([oldest, *starts]) - 1
            if safe_point <= bank.cluster.pd.safe_point:
                continue
            try:
                await worker.resolve_before(safe_point)
            except GaveUp:
                continue
            except Unexpected as error:
                raise InvariantViolation("responses follow the protocol", f"{self}: {error}") from error
            bank.judge.safe_point = bank.cluster.pd.safe_point = safe_point
            bank.count("collected")
            for store in bank.cluster.stores.values():
                if store.is_up:
                    store.run(store.garbage.collect(safe_point))


class BankClient(Teller):
    """A client that runs random operations until it crashes, and restarts with new options."""

    start_ts = 0  # the start timestamp of the current operation

    def start(self) -> None:
        random = self.world.random
        self.mark_started()
        self.start_ts = 0
        options = Options(
            version=random.pick((Version.NEW, Version.NEW, Version.OLD)),
            is_pessimistic=random.with_probability(600),
            async_commit=random.with_probability(500),
            one_pc=random.with_probability(500),
            lock_ttl_ms=random.pick((20, 50, 200)),
            managed_ttl_ms=random.pick((30, 100, 500)),
            batch_bytes=random.pick((200, 16 << 10, 16 << 10)),
            timeout_s=random.pick((0.2, 2.0)),
            patience_ms=random.pick((300, 3_000)),
            aggressive=random.with_probability(500),
        )
        if self.bank._collects:  # short timeouts keep requests from arriving after the safe point has passed them
            options = replace(options, timeout_s=0.2, patience_ms=300)
        options = replace(options, **self.bank.scale.client_options)
        is_rust = random.with_probability(self.bank.scale.rust)
        self.client = (RustClient if is_rust else GoClient)(self, self.bank.cluster, options)
        self.run(self._work())

    async def _work(self) -> None:
        random = self.world.random
        kinds = (*[self._transfer] * 3, self._read_snapshot, *[self._read_latest] * 2)
        while self.bank._in_fault_phase:
            kind = random.pick(kinds)
            try:
                await kind()
            except (GaveUp, NotLocked, Conflict, Failed) as error:
                self.bank.count(f"{kind.__name__} {type(error).__name__}")
            except Unexpected as error:
                raise InvariantViolation("responses follow the protocol", f"{self}: {error}") from error

    async def _read_snapshot(self) -> None:
        bank, random = self.bank, self.world.random
        floor = bank.judge.newest_commit
        at = self.start_ts = await self.client.timestamp()
        bank.judge.see_begin(at, floor)
        if random.with_probability(300):
            at -= random.below(200) << 18  # read an older snapshot
            at = self.start_ts = max(at, bank.judge.transfers[0].commit_ts, bank.cluster.pd.safe_point + 1)
        bank.check_sum(await self.read(bank.judge, at))
        bank.count("looked")

    async def _read_latest(self) -> None:
        judge = self.bank.judge
        for _ in range(self.world.random.between(1, 5)):
            key = self.world.random.pick(self.bank.accounts)
            expected = judge.expect(key)
            packed = await self.client.snapshot(MAX_TS).get(key)
            judge.see_newest(key, unpack(packed) if packed else None, expected)
        self.bank.count("looked at the newest")

    async def _transfer(self) -> None:
        bank, random = self.bank, self.world.random
        floor = bank.judge.newest_commit
        txn = await self.client.begin()
        self.start_ts = txn.start_ts
        bank.judge.see_begin(txn.start_ts, floor)
        count = min(len(bank.accounts), random.pick((1, 2, 2, 3, 10, 300, 300)))
        chosen = self._choose(count)
        transfer = Transfer(txn.start_ts, client=str(self))
        bank.judge.transfers.append(transfer)
        if self.client.options.is_pessimistic:
            transfer.read = await self._lock(txn, chosen)
        else:
            packed = await txn.snapshot.batch_get(chosen)
            transfer.read = {key: unpack(packed[key]) for key in chosen}
        if random.with_probability(100):
            await asyncio.sleep(random.below(200) / 1000)  # think time
        self._decide(txn, transfer)
        if random.with_probability(50):
            bank.judge.record_outcome(transfer, "failed")
            await txn.roll_back()
            return
        try:
            commit_ts = await txn.commit()
        except Undetermined:
            bank.judge.record_outcome(transfer, "undetermined")
        except Failed as failed:
            bank.judge.record_outcome(transfer, "failed" if failed.is_certain else "undetermined")
        else:
            bank.judge.record_outcome(transfer, "committed", commit_ts)
        bank.count(f"{transfer.told} {txn.way}".strip())

    def _choose(self, count: int) -> list[bytes]:
        accounts, chosen = self.bank.accounts, set()
        if count == len(accounts):
            return list(accounts)
        while len(chosen) < count:
            chosen.add(self.world.random.pick(accounts))
        return sorted(chosen)

    async def _lock(self, txn: GoTxn, chosen: list[bytes]) -> dict[bytes, Value]:
        """Lock the keys in one or more statements, and retry a statement after a write conflict."""
        random = self.world.random
        size = random.pick((1, 2, len(chosen))) if len(chosen) <= 10 else len(chosen)
        statements = [chosen[first : first + size] for first in range(0, len(chosen), size)]
        if random.with_probability(500):  # the first key locked becomes the primary, whatever its sort order
            statements = [[random.pick(chosen)], *reversed(statements)]
        read: dict[bytes, Value] = {}
        try:
            for statement in statements:
                for attempt in range(STATEMENTS):
                    try:
                        found = await txn.lock(statement, random.pick((50, 1_000, 5_000)))
                    except Conflict:
                        if attempt == STATEMENTS - 1:
                            raise
                        continue
                    read |= {key: unpack(packed) for key, packed in found.items() if packed is not None}
                    break
        except Exception:
            await txn.roll_back()
            raise
        return read

    def _decide(self, txn: GoTxn, transfer: Transfer) -> None:
        """Buffer writes that move a random amount from each account to the next."""
        random = self.world.random
        chosen = list(transfer.read)
        amounts = [random.below(20) for _ in chosen]
        padding = random.pick((0, 0, 0, 300)) if len(chosen) < 20 else 0
        for place, key in enumerate(chosen):
            old = transfer.read[key]
            balance = old.balance - amounts[place] + amounts[place - 1]
            transfer.wrote[key] = Value(balance, old.version + 1, txn.start_ts)
            txn.put(key, transfer.wrote[key].pack(padding))
