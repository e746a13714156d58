"""One fault guard serves all clusters in a home directory, and every wait for the guard has a timeout."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from drillyard.access import OperationContext
from drillyard.api import Operation, Yard
from drillyard.errors import OtherRelease
from drillyard.faults import guard_launcher, inject
from drillyard.faults.fault import Fault, FaultFailed
from drillyard.faults.ledger import FaultState, Intent, UndoneBy, opened
from drillyard.system import locks
from tests.support.shell import Shell
from tests.support.waiting import until

PAUSE = Fault("pause", "tikv0")


@pytest.fixture(scope="module")
def yard(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    shell = Shell(tmp_path_factory.mktemp("guard") / "home")
    try:
        for name in "ab":
            assert shell("up", "--topology", str(shell.topology(1, 1)), "-n", name).code == 0
        yield shell
    finally:
        shell.clear()


def test_a_member_can_be_resumed_as_soon_as_its_pause_is_in_effect(yard: Shell) -> None:
    async def steps() -> None:
        cluster = Yard(yard.home).cluster("a")
        async with cluster.fault("pause", "tikv0", force=True):
            assert (await cluster.operate(Operation.RESUME, "tikv0")).state == "running"

    asyncio.run(steps())
    until(lambda: not guard_launcher.is_guard_running(yard.home))


def test_guard_of_an_unknown_release_blocks_injection(yard: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inject, "ANNOUNCE_S", 0.1)
    with locks.hold_lock(yard.home / guard_launcher.LOCK_FILE), pytest.raises(OtherRelease):
        asyncio.run(inject.add(OperationContext.for_home(yard.home).open_cluster("a"), PAUSE, force=True))
    assert asyncio.run(inject.list_active_faults(OperationContext.for_home(yard.home))) == ()


def test_injection_times_out_if_the_guard_is_unresponsive(yard: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inject, "INJECT_S", 0.0)
    scope, path = OperationContext.for_home(yard.home), yard.home / guard_launcher.LOCK_FILE
    with locks.hold_lock(path), path.open("w") as lock:
        guard_launcher.write_guard_identity(lock.fileno())
        with pytest.raises(FaultFailed, match="did not inject the fault within"):
            asyncio.run(inject.add(scope.open_cluster("a"), PAUSE, force=True))
        lock.truncate(0)
    assert [(one.state, one.by) for one in asyncio.run(inject.heal_overdue_faults(scope))] == [
        (FaultState.UNDONE, UndoneBy.FAILED)
    ]


def test_pending_undo_completes_after_the_cluster_restarts(yard: Shell) -> None:
    scope = OperationContext.for_home(yard.home)
    asyncio.run(inject.add(scope.open_cluster("a"), PAUSE, force=True))
    assert yard("down", "-n", "b").code == 0
    with opened(yard.home) as ledger:
        number = ledger.intend(Intent("b", "evict-leaders", "tikv0", {}, None, (), {"cluster_id": 1, "store_id": 1}))
        ledger.request_undo(number, UndoneBy.HEAL)
        until(lambda: "is down" in ledger.state_changes(number)[-1][-1], "the guard to notice that the cluster is down")
    assert yard("up", "-n", "b").code == 0
    assert asyncio.run(inject.heal(scope.open_cluster("b"), number)).state is FaultState.UNDONE
    asyncio.run(inject.heal_all(scope.open_cluster("a")))
