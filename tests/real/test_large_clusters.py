"""Health checks on clusters with more regions than Drillyard lists, and what they cost a real PD."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from bench.attached import MAX_LISTED_PER_MINUTE, SETTLE_S, attach, meter_one_minute
from bench.metered_pd import run_pd
from bench.synthetic_cluster import SyntheticLayout, synthetic_cluster
from drillyard.api import Yard
from drillyard.clients.pd_api import GAUGE_INTERVAL_S
from drillyard.health.incidents import MIN_DURATION_S, Symptom
from tests.support.incident_log import record_incidents
from tests.support.waiting import until_async

pytestmark = pytest.mark.timeout(600)

TIFLASH_RULE = {
    "group_id": "tiflash",
    "id": "all",
    "role": "learner",
    "count": 2,
    "label_constraints": [{"key": "engine", "op": "in", "values": ["tiflash"]}],
}


@asynccontextmanager
async def attached(folder, layout, version="81"):
    async with run_pd(folder, version=version) as pd, synthetic_cluster(pd.direct_address, layout) as stores:
        await Yard(folder / "home").attach("large", pd.advertised_address)
        yield pd, stores, Yard(folder / "home").cluster("large")


async def wait_for_gauge(stores, kind, count):
    async def is_reached():
        return await stores.pd.region_gauge(kind) == count

    await until_async(is_reached, f"PD counts {count} regions as {kind}", 60)


def regions_in_check_lists(usage):
    return sum(count for path, count in usage.regions.items() if "/regions/check/" in path)


async def assert_healthy(cluster):
    report = await cluster.verify(60)
    assert report.is_ready, report.trouble
    assert not (findings := await cluster.findings()), "\n".join(map(str, findings))
    return report


def test_watching_an_outage_makes_pd_list_a_bounded_number_of_regions(tmp_path):
    async def scenario():
        async with attached(tmp_path, SyntheticLayout(30, 30_000).without_zone()) as (pd, _, cluster):
            await asyncio.sleep(SETTLE_S)
            environment = await attach(pd, tmp_path / "other")
            for command in ("watch", "web", "verify --wait --timeout 300"):
                usage = await meter_one_minute(pd, environment, *command.split())
                assert 0 < usage.requests.total() <= 700, (command, usage.requests)
                assert usage.regions.total() <= MAX_LISTED_PER_MINUTE, (command, usage.regions)
                assert regions_in_check_lists(usage) == 0, (command, usage.regions)

            report = await cluster.verify()
            assert report.trouble.cause.name == "store-down"
            assert "30000 regions (IDs" in next(row.lacks[0] for row in report.gates if row.gate == "replicated")
            assert regions_in_check_lists(pd.take_usage()) == 0

    asyncio.run(scenario())


def test_a_lost_quorum_is_found_at_the_end_of_the_key_space(tmp_path):
    async def scenario():
        async with attached(tmp_path, SyntheticLayout(9, 6000, isolated=2)) as (_, stores, cluster):
            await assert_healthy(cluster)
            for stopped, cause, lost in (((1, 4, 8), "store-down", 0), ((9,), "region-quorum-lost", 2)):
                await stores.stop_stores(*stopped)
                await asyncio.sleep(SETTLE_S)
                for report in (await cluster.verify(), await cluster.verify(5)):
                    assert (report.trouble.cause.name, report.survivability.tikv.lost.count) == (cause, lost)

    asyncio.run(scenario())


@pytest.mark.parametrize(("regions", "version"), [(300, "81"), (3000, "81"), (3000, "66")])
def test_missing_and_late_tiflash_copies_are_healthy_but_late_voters_are_not(tmp_path, regions, version):
    async def scenario():
        layout = SyntheticLayout(6, regions, has_tiflash=True, isolated=regions // 2)
        async with attached(tmp_path, layout, version) as (_, stores, cluster):
            await stores.pd.request("POST", "/config/rule", TIFLASH_RULE)
            stores.shape = replace(layout, late=(7,))
            await stores.report_regions()
            await wait_for_gauge(stores, "miss-peer", regions)
            await assert_healthy(cluster)

            if version == "66":  # it lists each region as it was when it entered the list
                stores.shape = layout
                await stores.report_regions()
            stores.shape = replace(layout, late=(4, 5, 6, 7))
            await stores.report_regions()
            await asyncio.sleep(GAUGE_INTERVAL_S)
            trouble = (await cluster.verify()).trouble
            assert "still catching up" in trouble.lacks[0]

    asyncio.run(scenario())


def test_a_rule_for_unread_regions_is_checked(tmp_path):
    async def scenario():
        async with attached(tmp_path, layout := SyntheticLayout(6, 3000)) as (_, stores, cluster):
            await stores.pd.change_setting("pd-server.key-type", "raw")
            keys = {"start_key": layout.region(2900).start_key.hex(), "end_key": layout.region(2910).start_key.hex()}
            rule = {"group_id": "pd", "id": "table", "index": 1, "override": True, "role": "voter", **keys}
            await stores.pd.request("POST", "/config/rule", rule | {"count": 1})
            assert not (await assert_healthy(cluster)).survivability.tikv.may_fail

            await stores.pd.request("POST", "/config/rule", rule | {"count": 5})
            assert "3000 regions with 9000 of 9020 replicas" in (await cluster.verify()).trouble.lacks

    asyncio.run(scenario())


def test_a_large_shared_disk_is_healthy_unless_the_store_itself_fills_it(tmp_path):
    async def scenario():
        async with attached(tmp_path, SyntheticLayout(3, 300)) as (_, stores, cluster):
            stores.disk = {"capacity": 4000 << 30, "available": 600 << 30, "used_size": 30 << 30}
            async with record_incidents(cluster) as opened:
                await asyncio.sleep(MIN_DURATION_S[Symptom.LOW_SPACE] + 15)
                assert all(store.is_low_on_space for store in await stores.pd.stores())
                assert opened == []
                assert (await cluster.verify(60)).is_ready
                findings = await cluster.findings()

                stores.disk["used_size"] = 3400 << 30
                await until_async(lambda: "low-space/tikv-1" in opened, "the incident opens", 60)
            assert findings == ()

    asyncio.run(scenario())
