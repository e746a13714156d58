"""Runs the bank workload against TiKV and records each transaction in the history.

Half of the transfers are optimistic and half are pessimistic. A transfer that definitely failed, for example on a
write conflict or a leader change, is retried until the operation times out, as in a real application. A transfer with
an unknown outcome is never retried, and nor is one that is too large for a store. A read operation fetches all accounts
from a single snapshot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from pathlib import Path

from drillyard.clients.api_versions import detect_txn_key_prefix
from drillyard.clients.calls import CallFailed
from drillyard.clients.region_requests import RetryBackoff
from drillyard.clients.tikv import NO_TRANSACTIONS, AttemptResult
from drillyard.clients.txn import CommitOutcome, Transaction, TxnClient
from drillyard.load import bank, history
from drillyard.load.bank import OPENING_BALANCE, account_key, balance_of, from_bytes, pack_account_value, to_bytes
from drillyard.load.data_check import LoadVerdict
from drillyard.load.distributions import LoadRandom
from drillyard.load.history import HistoryWriter
from drillyard.load.operations import LoadOperationKind, OperationGenerator
from drillyard.load.pacing import OperationResult
from drillyard.load.properties import BadPlan, WorkloadProperties
from drillyard.model.topology import TopologyProblem
from drillyard.system.waiting import CLOCK, Clock

ACCOUNTS_PER_BATCH = 200  # accounts created per transaction


class BankLoad:
    def __init__(
        self,
        client: TxnClient,
        core: WorkloadProperties,
        chance: LoadRandom,
        log: HistoryWriter,
        timeout_s: float,
        clock: Clock = CLOCK,
    ) -> None:
        self.acknowledged = 0
        self.unknown = 0
        self.undecided = 0
        self.not_found = 0
        self._client = client
        self._properties = core
        self._rng = chance
        self._operations = OperationGenerator(core, chance)
        self._history = log
        self._clock = clock
        self._timeout_s = timeout_s
        self._keys: dict[int, bytes] = {}  # filled in by `connect`
        self._accounts: dict[bytes, int] = {}
        self._writes = 0

    def close(self) -> None:
        self._client.close()

    def reconnect(self, address: str) -> None:
        self._client.requests.reconnect(address)

    async def connect(self, until: float) -> None:
        try:
            prefix = await detect_txn_key_prefix(self._client.requests, account_key(self._properties.table, 0), until)
        except CallFailed as failure:
            if failure.kind != NO_TRANSACTIONS:
                raise
            fix = "use one of the workloads a to f, or a cluster that has TTL disabled or uses API version 2"
            raise BadPlan([TopologyProblem("workload", failure.text, fix)]) from None
        accounts = range(self._properties.first, self._properties.first + self._properties.count)
        self._keys = {account: prefix + account_key(self._properties.table, account) for account in accounts}
        self._accounts = {key: account for account, key in self._keys.items()}

    async def write_initial_data(self, patience_s: float) -> None:
        """Create all accounts. Raises `CallFailed` if a batch keeps failing for `patience_s` seconds."""
        accounts = list(self._keys)
        for start in range(0, len(accounts), ACCOUNTS_PER_BATCH):
            pauses = RetryBackoff(asyncio.get_running_loop().time() + patience_s)
            while (
                outcome := await self._create_accounts(accounts[start : start + ACCOUNTS_PER_BATCH])
            ).result is not AttemptResult.OK:
                if not await pauses.wait():
                    raise CallFailed(outcome.result.value, f"the bank accounts could not be created: {outcome.reason}")

    async def _create_accounts(self, accounts: Iterable[int]) -> CommitOutcome:
        try:
            transaction = await self._client.begin()
        except CallFailed as failure:
            return CommitOutcome(AttemptResult.FAILED, reason=failure.text)
        for account in accounts:
            transaction.put(self._keys[account], to_bytes(self._next_account_value(OPENING_BALANCE)))
        return await transaction.commit()

    async def read_initial_state(self, until: float) -> None:
        """Record the balances before the first transfer. All later totals are compared with this baseline."""
        pauses = RetryBackoff(until)
        while True:
            try:
                await self._read_all_accounts(history.COMMITTED)
                return
            except CallFailed:
                if not await pauses.wait():
                    raise

    async def read_final_state(self, until: float) -> None:
        """Read and record the final balances.

        If that fails until the deadline, the `undecided` count stays non-zero.
        """
        self.undecided = len(self._keys)
        pauses = RetryBackoff(until)
        while self.undecided:
            try:
                await self._read_all_accounts(history.LAST_READ)
                self.undecided = 0
            except CallFailed:
                if not await pauses.wait():
                    return

    async def run_operation(self) -> OperationResult:
        try:
            if self._operations.next().act is LoadOperationKind.READ:
                self.not_found += await self._read_all_accounts(history.COMMITTED)
                return OperationResult(AttemptResult.OK)
            outcome, key = await self._transfer()
        except CallFailed as failure:
            return OperationResult(AttemptResult.FAILED, "", failure.text)
        return OperationResult(outcome.result, key.decode(), outcome.reason)

    async def _transfer(self) -> tuple[CommitOutcome, bytes]:
        giver = taker = self._operations.choose_record()
        while taker == giver:
            taker = self._operations.choose_record()
        is_pessimistic = self._rng.random() < 0.5
        pauses = RetryBackoff(asyncio.get_running_loop().time() + self._timeout_s)
        while True:
            outcome = await self._attempt_transfer(giver, taker, is_pessimistic)
            if outcome.result is not AttemptResult.FAILED or outcome.is_final or not await pauses.wait():
                return outcome, account_key(self._properties.table, giver)

    async def _attempt_transfer(self, giver: int, taker: int, is_pessimistic: bool) -> CommitOutcome:
        """Attempt a transfer once, and record it in the history unless it definitely failed."""
        called = self._clock.monotonic()
        keys = sorted((self._keys[giver], self._keys[taker]))  # a consistent lock order avoids deadlocks
        transaction: Transaction | None = None
        try:
            transaction = await self._client.begin(is_pessimistic=is_pessimistic)
            found = await (transaction.lock(*keys) if is_pessimistic else transaction.batch_get(keys))
            read = self._decode_accounts(found, keys)
            self.not_found += len(found) < len(keys)
        except CallFailed as failure:
            if transaction is not None:
                await transaction.rollback()
            return CommitOutcome.of_failure(failure)
        amount = self._rng.randrange(balance_of(read[giver]) + 1)
        written = {
            giver: self._next_account_value(balance_of(read[giver]) - amount),
            taker: self._next_account_value(balance_of(read[taker]) + amount),
        }
        for account, value in written.items():
            transaction.put(self._keys[account], to_bytes(value))
        outcome = CommitOutcome(AttemptResult.UNKNOWN)
        try:
            outcome = await transaction.commit()
        finally:
            if outcome.result is not AttemptResult.FAILED:
                is_known = outcome.result is AttemptResult.OK
                self._record_transaction(history.COMMITTED if is_known else history.UNDETERMINED, called, read, written)
                self.acknowledged += is_known
                self.unknown += not is_known
        return outcome

    async def _read_all_accounts(self, kind: bytes) -> bool:
        """Read all accounts and record them in the history. Return True if any are missing."""
        called = self._clock.monotonic()
        found = await (await self._client.snapshot()).batch_get(self._accounts)
        self._record_transaction(kind, called, self._decode_accounts(found, self._accounts), {})
        return len(found) < len(self._accounts)

    def _decode_accounts(self, found: Mapping[bytes, bytes], wanted: Iterable[bytes]) -> dict[int, int]:
        """Decode account values. A missing or malformed account becomes 0, a value that no write produces."""
        values = {}
        for key in wanted:
            try:
                values[self._accounts[key]] = from_bytes(found.get(key, b""))
            except ValueError:
                values[self._accounts[key]] = 0
        return values

    def _next_account_value(self, balance: int) -> int:
        self._writes += 1
        return pack_account_value(balance, self._writes)

    def _record_transaction(
        self, kind: bytes, called: float, reads: Mapping[int, int], writes: Mapping[int, int]
    ) -> None:
        returned = self._clock.monotonic()
        self._history.add(kind, called, returned, len(reads) + len(writes), 0)
        for part, values in ((history.PART_READ, reads), (history.PART_WRITTEN, writes)):
            for account, value in values.items():
                self._history.add(part, called, returned, account, value)

    @staticmethod
    def check_history(path: Path) -> LoadVerdict:
        return bank.check_history(history.read_entries(path))
