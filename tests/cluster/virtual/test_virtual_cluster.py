"""The shipped servers on virtual time."""

import asyncio
import json

import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.api import ClusterOptions, Yard
from drillyard.drills.trial.state_reader import StateReader
from drillyard.errors import Misuse, WrongState
from drillyard.health.report import ReportOutcome
from drillyard.model.deployment import Operation
from drillyard.model.member import EndedBy
from drillyard.model.resize import ClusterSize
from drillyard.model.topology import Profile, Topology
from drillyard.operations.replace import replace_member
from drillyard.operations.scale import scale
from drillyard.operations.up import verify
from drillyard.watch.watcher import watch_cluster
from tests.support.virtual_cluster import on_virtual_cluster


async def act(cluster, member, operation):
    return await cluster.runtime.operate_member(cluster.name, member, operation)


def test_the_same_seed_gives_the_same_logs_and_metrics(tmp_path):
    async def steps(cluster):
        async with cluster.raw_client(5) as client:
            await client.put(b"key", b"kept")
            for name in ("tikv0", "tikv1"):
                await act(cluster, name, Operation.KILL)
            assert (await verify(cluster)).ending is ReportOutcome.NOT_READY
            for name in ("tikv0", "tikv1"):
                await act(cluster, name, Operation.START)
            assert (await verify(cluster, 60)).ending is ReportOutcome.OK
        async with cluster.raw_client(5) as client:
            assert (await client.get(b"key")).value == b"kept"
        members = cluster.deployment.members
        metrics = [(await cluster.ask(one, "GET", "/metrics")).body.decode() for one in members]
        return [*(one.log_path.read_text() for one in members), *metrics]

    first = on_virtual_cluster(tmp_path / "a", steps)
    assert first[3].count("TiKV is ready to serve") == 2
    assert on_virtual_cluster(tmp_path / "another home", steps) == first
    assert on_virtual_cluster(tmp_path / "a", steps, seed=2) != first


def test_pd_calls_a_store_down_after_its_real_30_minutes(virtual_cluster):
    async def steps(cluster):
        await act(cluster, "tikv2", Operation.KILL)
        states = []
        for minutes in (1, 28, 2):
            await asyncio.sleep(60 * minutes)
            states.append((await cluster.store_of("tikv2")).state)
        return states

    states = virtual_cluster(steps, Topology.of(profile=Profile.UPSTREAM))
    assert states == ["Disconnected", "Disconnected", "Down"]


def test_a_replacement_and_an_undo_are_finished_when_their_caller_leaves(virtual_cluster):
    async def cut_short(work, has_begun):
        task = asyncio.create_task(work)
        await asyncio.sleep(0)
        while not has_begun():  # noqa: ASYNC110
            await asyncio.sleep(0.0001)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    async def steps(cluster):
        old, executor, calls = (await cluster.store_of("tikv1")).store_id, ActionExecutor(cluster), []
        log = cluster.member("tikv1").log_path
        await cut_short(replace_member(cluster, "tikv1"), lambda: "[stopped]" in log.read_text())
        assert (await verify(cluster, 120)).ending is ReportOutcome.OK
        assert (await cluster.store_of("tikv1")).store_id != old

        for member in ("tikv0", "tikv1"):
            await executor.call("evict-leaders", {"member": member})
        removal = await executor.call("remove-scheduler", {"scheduler": "evict-leader-scheduler"})
        executor.record = lambda request, answer: calls.append(request)
        await cut_short(executor.call("undo", {"number": removal.request.number}), lambda: calls)
        await executor.finish()
        return len(await cluster.pd.schedulers_named("evict-leader-scheduler"))

    assert virtual_cluster(steps) == 2


def test_members_end_as_processes_do(virtual_cluster):
    async def steps(cluster):
        await act(cluster, "pd1", Operation.PAUSE)
        with pytest.raises(WrongState, match="already paused"):
            await act(cluster, "pd1", Operation.PAUSE)
        stopped = await act(cluster, "pd1", Operation.STOP)
        assert (stopped.exit.code, stopped.exit.by, stopped.paused) == (0, EndedBy.STOP, False)
        assert stopped.log_path.read_text().endswith("[stopped]\n")
        restarted = await act(cluster, "tikv1", Operation.RESTART)
        assert (restarted.running, restarted.starts, restarted.exit.by) == (True, 2, EndedBy.RESTART)
        early = await act(cluster, "tikv1", Operation.STOP)
        assert early.exit.text == "SIGTERM"
        with pytest.raises(WrongState, match="is not running"):
            await act(cluster, "tikv1", Operation.KILL)

    virtual_cluster(steps)


def test_a_world_removes_its_files_and_those_of_one_that_was_killed(virtual_cluster, tmp_path):
    async def steps(cluster):
        return [path.name for path in (tmp_path / "virtual").iterdir() if path.is_dir()], cluster.home.name

    (tmp_path / "virtual" / "left" / "deployments").mkdir(parents=True)
    there, own = virtual_cluster(steps)
    assert there == [own]
    assert [path.name for path in (tmp_path / "virtual").iterdir()] == ["world.lock"]


def test_up_is_refused(tmp_path):
    with pytest.raises(Misuse, match="drill run"):
        asyncio.run(Yard(tmp_path).up(ClusterOptions(runtime="virtual")))
    assert not (tmp_path / "deployments").exists()


def test_a_watch_follows_members_that_come_and_go(virtual_cluster):
    async def steps(cluster):
        seen = []
        async with watch_cluster(cluster) as watcher:
            for stores in (4, 3):
                await scale(cluster, ClusterSize(tikv=stores))
                await asyncio.sleep(10)
                members = watcher.latest_status.observation.started.members
                seen.append((len(members), watcher.latest_status.readiness.is_ready, watcher.open_incidents.open))
        return seen

    assert [(count, is_ready, len(open_)) for count, is_ready, open_ in virtual_cluster(steps)] == [
        (7, True, 0),
        (6, True, 0),
    ]


def test_no_action_points_a_member_outside_its_deployment(virtual_cluster):
    settings = ("storage.data-dir", "rocksdb.titan.dirname", "pd.endpoints", "security.ca-path", "backup.hadoop.home")
    paths = (
        "/plugin",
        "/%70lugin",
        "/../../x",
        "/%2e%2e/v1/stores",
        "/debug/pprof/profile",
        "/metric/query",
        "x",
        "/a b",
    )
    calls = [
        *(("edit-config", {"member": "tikv0", "setting": one, "value": "x"}) for one in settings),
        *(("pd-get", {"path": one}) for one in paths),
        ("pd-send", {"method": "POST", "path": "/config", "body": '{"pd-server.metric\\u002dstorage": "x"}'}),
    ]

    async def steps(cluster):
        executor = ActionExecutor(cluster, Policy.ALL)
        return [call for call in calls if (await executor.call(*call)).outcome is Outcome.DONE]

    assert virtual_cluster(steps) == []


def test_pd_send_changes_appear_in_the_trial_state(virtual_cluster):
    resources = "/resource-manager/api/v1/config"
    group = {"name": "batch", "mode": 1, "r_u_settings": {"r_u": {"settings": {"fill_rate": 50}}}}
    changes = {
        "temporary.schedule.merge-schedule-limit": ("/config?ttlSecond=600", {"schedule.merge-schedule-limit": 0}),
        "checker.merge": ("/checker/merge", {"delay": 3600}),
        "rule-group.mine": ("/config/rule_group", {"id": "mine", "index": 5, "override": True}),
        "config.cluster-version": ("/config/cluster-version", {"cluster-version": "7.5.0"}),
        "resource-group.batch.r_u_settings.r_u.settings.fill_rate": (f"{resources}/group", group),
        "resource-controller.ltb-max-wait-duration": (f"{resources}/controller", {"ltb-max-wait-duration": "1m"}),
        "keyspace.shop.state": ("/pd/api/v2/keyspaces", {"name": "shop"}),
        "service-middleware.audit.enable-audit": ("/service-middleware/config", {"enable-audit": "false"}),
    }

    async def steps(cluster):
        executor, reader = ActionExecutor(cluster, Policy.ALL), StateReader(cluster)
        await reader.read_changes(is_whole=True)
        for path, body in changes.values():
            answer = await executor.call("pd-send", {"method": "POST", "path": path, "body": json.dumps(body)})
            assert answer.outcome is Outcome.DONE, answer.why
        assert (await executor.call("pd-get", {"path": "/pd/api/v2/keyspaces/shop"})).value["state"] == "ENABLED"
        return (await reader.read_changes(is_whole=True)).was

    assert set(changes) <= set(virtual_cluster(steps))
