"""Tests that a disconnected client's requests leak neither lock waiters nor storage snapshots."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.store.messages import ReadPermit
from drillyard.emulator.store.mvcc import Lock, LockKind
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.transactions import TxnCommandResult
from drillyard.emulator.store.txn_errors import KeyIsLocked
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.lock_waits import LockWaitManager
from drillyard.emulator.tikv.region_access import RegionAccess
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.emulator.tikv.txn_metrics import TxnMetrics
from drillyard.wire import kvrpcpb
from tests.support.waiting import until_async

BLOCKED = TxnCommandResult(
    kvrpcpb.PessimisticLockResponse(), blocked=KeyIsLocked(b"k", Lock(LockKind.PUT, b"k", 5, 1000))
)


class Proposals:
    """A fake engine that records the ticket of each proposal."""

    def __init__(self) -> None:
        self.tickets: list[Any] = []
        self.turn_began = 0.0

    def write(self, ticket: Any, context: Any, command: Any) -> None:
        self.tickets.append(ticket)


@pytest.mark.parametrize("is_applied_first", [False, True])
def test_a_disconnected_client_leaves_no_lock_waiter(is_applied_first: bool) -> None:
    async def scenario() -> None:
        engine: Any = Proposals()
        nobody: Any = None
        waits = LockWaitManager(RegionAccess(engine), nobody)
        kv = TxnKv(waits, ConcurrencyManager(waits.access, nobody), nobody, TxnMetrics(Registry()))
        request = kvrpcpb.PessimisticLockRequest(start_version=9, primary_lock=b"k", wait_timeout=1000)
        request.mutations.add(op=kvrpcpb.Op.PessimisticLock, key=b"k")
        asked = asyncio.create_task(kv.locks.lock(request))
        await until_async(lambda: engine.tickets, "the lock is proposed", interval_s=0)
        if is_applied_first:
            engine.tickets[0](BLOCKED)
        asked.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asked
        if not is_applied_first:
            engine.tickets[0](BLOCKED)
        assert waits.waiter_count == 0

    asyncio.run(scenario())


def test_no_view_is_kept_for_a_client_that_has_gone() -> None:
    class View:
        is_open = True

        def close(self) -> None:
            self.is_open = False

    class Reads(Proposals):
        view = View()
        storage = type("Storage", (), {"view": lambda *_, **__: Reads.view})()

        def read(self, ticket: Any, context: Any) -> None:
            self.tickets.append(ticket)

    async def scenario() -> None:
        engine: Any = Reads()

        async def ask() -> None:
            async with RegionAccess(engine).open_snapshot(kvrpcpb.Context()):
                pass

        asked = asyncio.create_task(ask())
        await asyncio.sleep(0)
        engine.tickets[0](ReadPermit(Region(7)))
        asked.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asked
        assert not Reads.view.is_open

    asyncio.run(scenario())
