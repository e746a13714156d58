"""A store's removal that first makes progress and then stalls, for an emulated or a real PD."""

import asyncio

from drillyard.clients.pd_operators import RECENT_S
from drillyard.operations.findings import collect_findings
from drillyard.operations.up import verify
from drillyard.wire import keys
from tests.support.waiting import until_async

REGIONS = 24


async def follow_a_removal(cluster):
    seen = []

    async def diagnose():
        report = await verify(cluster)
        findings = await collect_findings(cluster, report.trouble)
        seen[:] = report.trouble, findings
        return report.is_ready, next((one for one in findings if one.cause == "store-offline"), None)

    async def is_tolerated():
        is_ready, finding = await diagnose()
        return is_ready and finding

    split_keys = [keys.encode(b"part%02d" % number).hex() for number in range(REGIONS)]
    await cluster.pd.request_once("POST", "/regions/split", {"split_keys": split_keys})
    assert (await verify(cluster, 120)).is_ready
    store = max(await cluster.pd.stores(), key=lambda one: one.region_count)

    async def has_begun():
        now = next(one for one in await cluster.pd.stores() if one.store_id == store.store_id)
        return now.region_count <= store.region_count - 4  # PD keeps only the latest operator of each region

    limits = {"schedule.replica-schedule-limit": 1, "schedule.region-schedule-limit": 0}
    await cluster.pd.request("POST", "/config?ttlSecond=900", limits)
    await cluster.pd.remove_store(store.store_id)
    await until_async(has_begun, "some replicas have left the store", 120, 0.05)
    await cluster.pd.request("POST", "/config?ttlSecond=900", {"schedule.replica-schedule-limit": 0})
    warning = await until_async(is_tolerated, lambda: f"verify passes just after a replica has moved: {seen}", 60, 1)
    assert warning.severity == "warning"

    await asyncio.sleep(RECENT_S + 30)
    is_ready, finding = await diagnose()
    assert (is_ready, finding.severity) == (False, "critical")
    assert "PD is not moving any: schedule.replica-schedule-limit is 0 for another 1" in finding.measured
