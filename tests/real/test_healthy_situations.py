"""Routine situations on a real PD must fail no health check, open no incident and give no finding."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress

import pytest
from real_pd import executable

from drillyard.api import ClusterOptions, Yard
from drillyard.clients.calls import CallFailed
from drillyard.health.incidents import MIN_DURATION_S, Symptom
from drillyard.watch.finding_tracker import FindingsUpdate
from drillyard.wire import keys
from tests.support.incident_log import record_incidents
from tests.support.removals import follow_a_removal
from tests.support.shell import Shell
from tests.support.waiting import until_async

pytestmark = pytest.mark.timeout(600)

WATCH_S = MIN_DURATION_S[Symptom.UNDER_REPLICATED] + 8


class Scene:
    """A cluster as its owner sees it and as a read-only attachment sees it, and the incidents of both views."""

    def __init__(self, views, incidents, pd):
        self.views, self.incidents, self.pd = views, incidents, pd

    async def set_rule(self, name, role, count, **more):
        await self.pd.request(
            "POST", "/config/rule", {"group_id": "pd", "id": name, "role": role, "count": count} | more
        )

    async def wait_for_peers(self, *wanted):
        """Wait until the regions have these peers, given as one letter for each role, such as "LVVV"."""

        async def is_placed():
            regions = await self.pd.regions(100)
            return {"".join(sorted(peer["role_name"][0] for peer in one["peers"])) for one in regions} == set(wanted)

        await until_async(is_placed, f"the regions have the peers {wanted}", 200, 0.5)

    async def assert_healthy(self):
        for view in self.views:
            report = await view.verify(30)
            assert report.is_ready, report.trouble
        assert self.incidents == ([], [])
        assert [await view.findings() for view in self.views] == [(), ()]


@asynccontextmanager
async def watched_cluster(folder, pd, tikv):
    yard, other = Yard(folder / "home"), Yard(folder / "other")
    topology, binary = Shell(yard.home).topology(pd, tikv), str(executable("pd-server-81"))
    own = yard.cluster()
    try:
        started = await yard.up(ClusterOptions(topology=topology, pd_binary=binary, timeout_s=200))
        assert started.is_ready, started.trouble
        await other.attach("prod", started.pd_endpoints)
        views = own, other.cluster("prod")
        async with own._access() as access, record_incidents(views[0]) as one, record_incidents(views[1]) as two:
            yield Scene(views, (one, two), access.pd)
    finally:
        await own.down(delete_data=True)


def test_voters_are_judged_against_the_placement_rules(tmp_path):
    async def scenario():
        async with watched_cluster(tmp_path, pd=1, tikv=4) as scene:
            scratch = {"start_key": keys.encode(b"a").hex(), "end_key": keys.encode(b"b").hex()}
            await scene.set_rule("read-only", "learner", 1)
            await scene.set_rule("scratch", "voter", 1, index=1, override=True, **scratch)
            await scene.wait_for_peers("LVVV", "V")
            await asyncio.sleep(WATCH_S)
            await scene.assert_healthy()

            # With repairs off, the regions keep as many peers as the rules ask for, but one of them does not vote.
            await scene.pd.request("POST", "/checker/rule", {"delay": 600})
            await scene.set_rule("read-only", "voter", 1)
            for view in scene.views:
                assert (await view.verify()).trouble.gate == "replicated"
            await until_async(lambda: all(scene.incidents), "the incidents open", 120)
            assert scene.incidents == (["under-replicated"], ["under-replicated"])

    asyncio.run(scenario())


def test_the_fix_for_halted_scheduling_makes_the_cluster_healthy(tmp_path):
    """The emulated PD cannot be halted, so this fix is not among those of `test_printed_fixes.py`."""

    async def scenario():
        async with watched_cluster(tmp_path, pd=1, tikv=3) as scene:
            await scene.pd.request("POST", "/config", {"halt-scheduling": "true"})
            (finding,) = await scene.views[0].findings()
            assert finding.cause == "repair-off"
            ran = await asyncio.to_thread(Shell(tmp_path / "home"), *finding.fix.split("`")[1].split()[1:])
            assert ran.code == 0, ran
            await scene.assert_healthy()

    asyncio.run(scenario())


def test_rebalancing(tmp_path):
    async def move_a_replica(pd, region):
        holders = {peer["store_id"] for peer in region["peers"]}
        for target in {store.store_id for store in await pd.stores()} - holders:
            move = {"region_id": region["id"], "from_store_id": region["peers"][0]["store_id"], "to_store_id": target}
            with suppress(CallFailed):  # the previous move is still running
                await pd.request("POST", "/operators", {"name": "transfer-peer", **move})

    async def scenario():
        async with watched_cluster(tmp_path, pd=1, tikv=4) as scene:
            await scene.pd.request("POST", "/stores/limit", {"rate": 200})
            ends_at, peers, failures = time.monotonic() + WATCH_S, set(), []
            while time.monotonic() < ends_at:
                for region in await scene.pd.regions(100):
                    peers |= {peer["id"] for peer in region["peers"]}
                    await move_a_replica(scene.pd, region)
                failures += [row for row in (await scene.views[1].verify()).gates if row.status != "holds"]
                failures += await scene.views[1].findings()
                await asyncio.sleep(0.5)
            assert len(peers) >= 3 * await scene.pd.region_count() + 10, "too few replicas moved"
            assert not failures, "\n".join(map(str, failures))
            await scene.assert_healthy()

    asyncio.run(scenario())


@pytest.mark.alone  # beside another cluster, writes can really be slow enough for an incident
def test_rolling_restart(tmp_path):
    async def scenario():
        async with watched_cluster(tmp_path, pd=3, tikv=3) as scene:
            findings = []

            async def watch(view):
                async for change in view.watch_with_findings():
                    if isinstance(change, FindingsUpdate):
                        findings.extend(f"watching {view.name}: {one}" for one in change.findings)

            async with asyncio.TaskGroup() as tasks:
                watchers = [tasks.create_task(watch(view)) for view in scene.views]
                restart = tasks.create_task(asyncio.to_thread(Shell(tmp_path / "home", 400), "restart", "--rolling"))
                while not restart.done():
                    findings.extend(f"one check: {one}" for one in await scene.views[0].findings())
                    await asyncio.sleep(0.2)
                for watcher in watchers:
                    watcher.cancel()
            assert restart.result().code == 0, restart.result()
            assert not findings, "\n".join(findings)
            await scene.assert_healthy()

    asyncio.run(scenario())


@pytest.mark.parametrize("is_crashing", [False, True], ids=["eviction ends", "second outage"])
def test_an_attached_store_may_be_down_once_while_its_leaders_are_evicted(tmp_path, is_crashing):
    async def scenario():
        async with watched_cluster(tmp_path, pd=1, tikv=3) as scene:
            own, opened = scene.views[0], scene.incidents[1]
            await own.act("evict-leaders", "tikv1")
            (store_id,) = await scene.pd.evicted_stores()

            async def is_drained():
                return not any(one.leader_count for one in await scene.pd.stores() if one.store_id == store_id)

            await until_async(is_drained, "the leaders have moved")
            await own.act("stop", "tikv1")
            await asyncio.sleep(WATCH_S)
            assert opened == []
            assert await scene.views[1].findings() == ()

            if is_crashing:
                await own.act("start", "tikv1")
                await asyncio.sleep(WATCH_S)
                assert opened == []
                await own.act("kill", "tikv1")
            else:
                await scene.pd.stop_evicting_leaders(store_id)
            await until_async(lambda: f"store-down/tikv-{store_id}" in opened, "the incident opens")
            assert [one.cause for one in await scene.views[1].findings()] == ["store-down"]

    asyncio.run(scenario())


def test_a_removal_fails_verify_only_once_it_has_stalled(tmp_path):
    async def scenario():
        async with watched_cluster(tmp_path, pd=1, tikv=4) as scene, scene.views[0]._access() as cluster:
            await follow_a_removal(cluster)

    asyncio.run(scenario())
