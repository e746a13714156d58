"""`run-gc` recognises the safe point of an earlier release, which left only an entry in the audit log."""

import asyncio

import pytest

from drillyard.actions.garbage import _require_sole_collector
from drillyard.clients import garbage_collection as gc
from drillyard.errors import NotAllowed
from drillyard.faults.ledger import opened
from drillyard.model.topology import Topology
from drillyard.runtimes.contract import AttachRequest


async def collect_without_marker(client, keep_s):
    wanted = await gc.timestamp_before(client, keep_s)
    oldest = await gc.set_service_safe_point(client, gc.GC_WORKER_SERVICE, wanted, gc.FOREVER_S)
    await gc.advance_gc_safe_point(client, min(wanted, oldest.safe_point))


@pytest.mark.parametrize("is_held_back", [False, True])
def test_only_a_recorded_run_needs_no_take_over(virtual_cluster, is_held_back):
    async def steps(owner):
        await owner.runtime.attach(AttachRequest("prod", owner.deployment.pd_endpoints, may_act=True))
        async with owner.scope.open_cluster("prod") as prod, owner.txn_client() as client:
            await prod.refresh()
            if is_held_back:
                await gc.set_service_safe_point(client, "backup", await gc.timestamp_before(client, 7200), 86400)
            with opened(owner.home) as ledger:
                ledger.add_action("prod", "run-gc", {"keep_s": 60}, "")
                await collect_without_marker(client, 60)
                ledger.add_action("prod", "run-gc", {"keep_s": 60}, "", "done", "")
            await asyncio.sleep(5)
            await _require_sole_collector(prod, None)

            await collect_without_marker(client, 60)
            with pytest.raises(NotAllowed, match="another collector"):
                await _require_sole_collector(prod, None)

    virtual_cluster(steps, Topology.of(1, 1))
