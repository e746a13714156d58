"""A running cluster: its watcher sees a killed member, and an operator brings it back with an action."""

from __future__ import annotations

import asyncio
import signal

from shell import Shell
from shell import drillyard as drillyard
from tikv_members import wait_until

from drillyard import SyncCluster
from drillyard.access import Scope
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.judge.incidents import Change
from drillyard.model.deployment import Operation
from drillyard.watch.watcher import Health, watching


async def _bring_back(scope: Scope, name: str) -> list[tuple[str, str]]:
    seen: list[tuple[str, str]] = []
    async with asyncio.timeout(60), scope.access(name) as cluster, watching(cluster) as watcher:
        executor = ActionExecutor(cluster, Policy.SAFE)
        async for change in watcher.changes():
            if isinstance(change, Health):
                if change.is_ready and seen[-1:] == [("closed", "store-down/tikv1")]:
                    break
                if not seen:
                    seen.append(("health", str(change.tikv_may_fail)))
                    await scope.runtime.act(name, "tikv1", Operation.KILL)
                continue
            seen.append((change.change, change.incident.key))
            if change.change is Change.OPENED and change.incident.key == "store-down/tikv1":
                answer = await executor.call("start", {"member": "tikv1"}, "it was killed")
                assert (answer.outcome, answer.value) == (Outcome.DONE, {"state": "running"})
        answer = await executor.call("evict-leaders", {"member": "tikv2"})
        assert answer.outcome is Outcome.DONE
        shown = (await executor.call("schedulers")).value
        assert {"name": "evict-leader-scheduler", "members": ["tikv2"]} in shown
        assert (await executor.call("undo", {"number": answer.request.number})).outcome is Outcome.DONE
        assert "evict-leader-scheduler" not in {one["name"] for one in (await executor.call("schedulers")).value}
    return seen


def test_a_killed_store_is_an_incident_and_comes_back(fresh_tikv_cluster: SyncCluster) -> None:
    seen = asyncio.run(_bring_back(Scope.of(), fresh_tikv_cluster.name))
    assert seen[0] == ("health", "1")
    assert seen[1] == ("opened", "store-down/tikv1")
    assert seen[-1] == ("closed", "store-down/tikv1")


def test_an_interrupted_act_finishes_and_says_so(drillyard: Shell) -> None:
    assert drillyard("up").code == 0

    def pids() -> set[int]:
        return {one["pid"] for one in drillyard("status", "--json").document["deployment"]["members"]}

    before = pids()
    acting = drillyard.begin("act", "rolling-restart")
    wait_until("the first restart", lambda: pids() != before)
    acting.send_signal(signal.SIGINT)
    _, said = acting.communicate(timeout=100)
    assert "rolling-restart has begun, and is finished first\ndone: rolling-restart" in said
    assert (acting.returncode, pids() & before) == (130, set())
