"""A running cluster: its watcher sees a killed member, and an operator brings it back with an action."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator

from drillyard import SyncCluster
from drillyard.access import Scope
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.judge.incidents import Change, IncidentEvent
from drillyard.model.deployment import Operation
from drillyard.watch.watcher import Health, watching
from tests.support.shell import Shell
from tests.support.shell import drillyard as drillyard
from tests.support.waiting import until


async def _until_one_store_may_fail(changes: AsyncIterator[IncidentEvent | Health]) -> None:
    async for change in changes:
        if isinstance(change, Health) and change.is_ready and change.tikv_may_fail == 1:
            return
    raise AssertionError("the watcher has ended")


async def _bring_back(scope: Scope, name: str) -> list[Change]:
    """What happened to the incident of the killed store. A busy machine brings others, in any order."""
    seen: list[Change] = []
    async with asyncio.timeout(60), scope.access(name) as cluster, watching(cluster) as watcher:
        executor = ActionExecutor(cluster, Policy.SAFE)
        changes = watcher.changes()
        await _until_one_store_may_fail(changes)
        await scope.runtime.act(name, "tikv1", Operation.KILL)
        while Change.CLOSED not in seen:
            change = await anext(changes)
            if isinstance(change, Health) or change.incident.key != "store-down/tikv1":
                continue
            seen.append(change.change)
            if change.change is Change.OPENED:
                answer = await executor.call("start", {"member": "tikv1"}, "it was killed")
                assert (answer.outcome, answer.value) == (Outcome.DONE, {"state": "running"})
        await _until_one_store_may_fail(changes)
        answer = await executor.call("evict-leaders", {"member": "tikv2"})
        assert answer.outcome is Outcome.DONE
        shown = (await executor.call("schedulers")).value
        assert {"name": "evict-leader-scheduler", "members": ["tikv2"]} in shown
        assert (await executor.call("undo", {"number": answer.request.number})).outcome is Outcome.DONE
        assert "evict-leader-scheduler" not in {one["name"] for one in (await executor.call("schedulers")).value}
    return seen


def test_a_killed_store_is_an_incident_and_comes_back(fresh_tikv_cluster: SyncCluster) -> None:
    seen = asyncio.run(_bring_back(Scope.of(), fresh_tikv_cluster.name))
    assert seen == [Change.OPENED, Change.CLOSED]


def test_an_interrupted_act_finishes_and_says_so(drillyard: Shell) -> None:
    assert drillyard("up").code == 0

    def pids() -> set[int]:
        return {one["pid"] for one in drillyard("status", "--json").document["deployment"]["members"]}

    before = pids()
    acting = drillyard.begin("act", "rolling-restart")
    until(lambda: pids() != before, "the first restart")
    acting.send_signal(signal.SIGINT)
    _, said = acting.communicate(timeout=100)
    assert "rolling-restart has begun, and is finished first\ndone: rolling-restart" in said
    assert (acting.returncode, pids() & before) == (130, set())
