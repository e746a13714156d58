"""An operator watches a running cluster, repairs a killed store, and undoes an action."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.model.deployment import Operation
from drillyard.watch.watcher import Health, watch_cluster


async def _until_one_store_may_fail(changes: AsyncIterator[IncidentEvent | Health]) -> None:
    async for change in changes:
        if isinstance(change, Health) and change.is_ready and change.tikv_may_fail == 1:
            return
    raise AssertionError("the watcher has ended")


async def _bring_back(cluster: ClusterAccess) -> list[IncidentChange]:
    """Kill a store and start it again. Returns the changes of its incident, and ignores other incidents."""
    seen: list[IncidentChange] = []
    async with asyncio.timeout(60), watch_cluster(cluster) as watcher:
        executor = ActionExecutor(cluster, Policy.SAFE)
        changes = watcher.changes()
        await _until_one_store_may_fail(changes)
        await cluster.runtime.operate_member(cluster.name, "tikv1", Operation.KILL)
        while IncidentChange.CLOSED not in seen:
            change = await anext(changes)
            if isinstance(change, Health) or change.incident.key != "store-down/tikv1":
                continue
            seen.append(change.change)
            if change.change is IncidentChange.OPENED:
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
    assert virtual_cluster(_bring_back) == [IncidentChange.OPENED, IncidentChange.CLOSED]


def test_a_limit_for_all_stores_applies_to_a_store_that_joins_later(virtual_cluster):
    async def limits_after_scaling(cluster):
        await cluster.pd.request("POST", "/stores/limit", {"rate": 600, "type": "add-peer"})
        await ActionExecutor(cluster, Policy.ALL).call("scale", {"tikv": 4})
        return list((await cluster.pd.request("GET", "/stores/limit")).values())

    assert virtual_cluster(limits_after_scaling) == [{"add-peer": 600, "remove-peer": 15}] * 4
