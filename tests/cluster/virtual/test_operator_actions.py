"""An operator's actions on a running cluster: every action with its undo, and the repair of a killed store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from drillyard import Cluster
from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.judge.incidents import Change, IncidentEvent
from drillyard.model.deployment import Operation
from drillyard.watch.watcher import Health, watching
from tests.support.every_action import run_tour, topology_with


@pytest.mark.timeout(600)
def test_every_action_and_undo_on_many_regions(virtual_cluster):
    """With API version 2. `tests/real` runs the same tour on processes."""
    virtual_cluster(lambda access: run_tour(Cluster(access.scope, access.name), 2), topology_with(api_version=2))


async def _until_one_store_may_fail(changes: AsyncIterator[IncidentEvent | Health]) -> None:
    async for change in changes:
        if isinstance(change, Health) and change.is_ready and change.tikv_may_fail == 1:
            return
    raise AssertionError("the watcher has ended")


async def _bring_back(cluster: ClusterAccess) -> list[Change]:
    """Kill a store and start it again. Returns the changes of its incident, and ignores other incidents."""
    seen: list[Change] = []
    async with asyncio.timeout(60), watching(cluster) as watcher:
        executor = ActionExecutor(cluster, Policy.SAFE)
        changes = watcher.changes()
        await _until_one_store_may_fail(changes)
        await cluster.runtime.act(cluster.name, "tikv1", Operation.KILL)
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


def test_a_killed_store_is_an_incident_and_comes_back(virtual_cluster):
    assert virtual_cluster(_bring_back) == [Change.OPENED, Change.CLOSED]
