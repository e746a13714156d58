"""Provokes the causes that need no real processes, and checks that the report gives that cause and no other.

Causes that depend on signals, exit codes, ports or the command line are in tests/cluster/health.
"""

import asyncio
import re
import shutil
from dataclasses import replace

import pytest

from drillyard.access import OperationContext
from drillyard.api import Cluster
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.raw import RawKv
from drillyard.model.deployment import Operation
from drillyard.model.topology import Role, Topology
from drillyard.operations.up import up, verify
from drillyard.output.json_output import problem_to_json
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.virtual import world
from drillyard.runtimes.virtual.members import VirtualMemberProcess
from drillyard.runtimes.virtual.storage import VirtualStorage
from drillyard.system import environment
from tests.support.pd_steps import PDS, STORES, act
from tests.support.waiting import until_async

provokes = pytest.mark.provokes
HUGE_RESERVE = {"storage.reserve-space": "900TB"}  # more than any disk has


@pytest.fixture(autouse=True)
def _poll_less_often(monkeypatch):
    """Poll less often, because running the health checks dominates the cost of a long wait on virtual time."""
    monkeypatch.setattr("drillyard.watch.observer.POLL_S", 0.5)


def cause_in(report):
    """The cause as `--json` prints it. Every cause explains what it means for the data, and how to fix it."""
    assert report.trouble, report
    cause = problem_to_json(report.trouble)["cause"]
    assert cause, report
    assert cause["text"]
    assert cause["data"]
    assert cause["mend"]
    return cause


async def check(cluster):
    return cause_in(await verify(cluster))


async def cause_of_up(cluster, topology=None, timeout_s=60):
    return cause_in(await up(cluster, UpRequest(cluster.name, topology, timeout_s=timeout_s, runtime="virtual")))


def cause_of_first_up(home, topology=None, *, timeout_s):
    """Start a cluster that never becomes healthy, which `virtual_cluster` cannot do, and return the cause."""

    async def work(scope):
        async with scope.open_cluster("test") as cluster:
            return await cause_of_up(cluster, topology, timeout_s)

    async def run():
        with world.create(home, seed=1) as made:
            return await made.run(
                work(
                    replace(OperationContext.for_home(home), runtime=RuntimeDispatcher(made.home, virtual=made.runtime))
                )
            )

    return asyncio.run(run())


def api(cluster):
    return Cluster(cluster.scope, cluster.name)


async def until_exited(cluster, name):
    async def has_exited():
        return any(row.name == name and row.state == "exited" for row in (await api(cluster).status()).members)

    await until_async(has_exited, f"{name} exits", interval_s=0.5)


# --- members that were killed, stopped or paused ---------------------------------------------------------------------


@provokes("killed")
def test_killed(virtual_cluster):
    async def steps(cluster):
        await cluster.process_control.send(
            cluster.deployment, cluster.process_control.current_run(cluster.member("tikv1")), Operation.KILL
        )
        await until_exited(cluster, "tikv1")
        cause = await check(cluster)
        assert (cause["name"], cause["members"]) == ("killed", ["tikv1"])
        assert cause["mend"] == "`drillyard start tikv1 --name test`"

    virtual_cluster(steps)


@provokes("paused", "stopped", "region-quorum-lost", "pd-quorum-lost")
def test_causes_as_members_are_paused_stopped_and_killed(virtual_cluster):
    async def steps(cluster):
        await api(cluster).pause("tikv2")
        cause = await check(cluster)
        assert (cause["name"], cause["members"]) == ("paused", ["tikv2"])
        await api(cluster).resume("tikv2")
        await api(cluster).stop("tikv1")
        cause = await check(cluster)
        assert (cause["name"], cause["members"]) == ("stopped", ["tikv1"])
        await api(cluster).kill("tikv0")
        cause = await check(cluster)
        assert (cause["name"], cause["members"]) == ("region-quorum-lost", ["tikv0", "tikv1"])
        assert "tikv0 was killed with `drillyard kill`, tikv1 was stopped with `drillyard stop`" in cause["text"]
        await api(cluster).kill("pd0")
        await api(cluster).pause("pd1")
        cause = await check(cluster)
        assert (cause["name"], cause["members"]) == ("pd-quorum-lost", ["pd0", "pd1"])
        assert "pd0 was killed with `drillyard kill`, pd1 is paused" in cause["text"]

    virtual_cluster(steps)


# --- data directories and disks --------------------------------------------------------------------------------------


async def lose_data(cluster, name):
    await act(cluster, Operation.STOP, name)
    shutil.rmtree(cluster.member(name).data_dir)


async def lose_data_while_down(cluster, *names):
    assert (await api(cluster).down()).is_clean
    for name in names:
        shutil.rmtree(cluster.member(name).data_dir)


async def cause_of_start(cluster, name):
    await act(cluster, Operation.START, name)
    return cause_in(await verify(cluster, 10))


@provokes("cluster-id-mismatch")
def test_cluster_id_mismatch(virtual_cluster):
    async def steps(cluster):
        await lose_data_while_down(cluster, *PDS)
        assert (await cause_of_up(cluster))["name"] == "cluster-id-mismatch"

    virtual_cluster(steps)


@provokes("foreign-cluster")
def test_foreign_cluster(virtual_cluster):
    async def steps(cluster):
        await lose_data_while_down(cluster, *PDS, *STORES)
        assert (await cause_of_up(cluster, timeout_s=10))["name"] == "foreign-cluster"

    virtual_cluster(steps)


@provokes("pd-data-lost")
def test_pd_data_lost(virtual_cluster):
    async def steps(cluster):
        await lose_data(cluster, "pd1")
        cause = await cause_of_start(cluster, "pd1")
        assert (cause["name"], cause["members"]) == ("pd-data-lost", ["pd1"])

    virtual_cluster(steps)


@provokes("duplicate-store-address")
def test_duplicate_store_address(virtual_cluster):
    async def steps(cluster):
        await lose_data(cluster, "tikv1")
        cause = await cause_of_start(cluster, "tikv1")
        assert (cause["name"], cause["members"]) == ("duplicate-store-address", ["tikv1"])

    virtual_cluster(steps)


@provokes("store-tombstone")
def test_a_removed_store_that_starts_again(virtual_cluster):
    """Only the owner knows whether it should come back. If so, `replace` makes it a new store."""

    async def steps(cluster):
        stores = [one["store"] for one in (await cluster.pd.request("GET", "/stores"))["stores"]]
        store = f"/store/{next(one['id'] for one in stores if one['address'] == cluster.member('tikv1').address)}"

        async def is_tombstone():
            return (await cluster.pd.request("GET", store))["store"]["state_name"] == "Tombstone"

        await cluster.pd.request("DELETE", store)
        await until_async(is_tombstone, "the store is removed", interval_s=0.5)
        await api(cluster).restart("tikv1")
        await until_exited(cluster, "tikv1")
        cause = await check(cluster)
        assert (cause["name"], cause["members"]) == ("store-tombstone", ["tikv1"])
        assert cause["mend"].startswith("ask the cluster's owner")
        assert (await api(cluster).replace("tikv1")).is_ready

    virtual_cluster(steps, Topology.of(pd=1, tikv=2).with_config("pd0", {"replication.max-replicas": 1}))


@provokes("not-its-data")
def test_not_its_data(virtual_cluster):
    async def steps(cluster):
        await lose_data(cluster, "tikv1")
        data = cluster.member("tikv1").data_dir
        data.mkdir()
        (data / "holiday.jpg").write_bytes(b"sand")
        cause = await cause_of_start(cluster, "tikv1")
        assert (cause["name"], cause["members"]) == ("not-its-data", ["tikv1"])

    virtual_cluster(steps)


@provokes("disk-full")
def test_a_disk_that_is_too_full_for_writes(tmp_path):
    cause = cause_of_first_up(tmp_path, Topology.of(tikv=1).with_config("tikv0", HUGE_RESERVE), timeout_s=8)
    assert (cause["name"], cause["members"]) == ("disk-full", ["tikv0"])


@provokes("disk-full")
def test_a_disk_without_room_for_a_replica(tmp_path):
    cause = cause_of_first_up(tmp_path, Topology.of().with_config("tikv2", HUGE_RESERVE), timeout_s=12)
    assert (cause["name"], cause["members"]) == ("disk-full", ["tikv2"])


# --- members that run but misbehave ----------------------------------------------------------------------------------


@provokes("not-serving")
def test_not_serving(tmp_path, monkeypatch):
    """The stores report that they are healthy, but never answer a write."""

    async def never(*_):
        await asyncio.sleep(600)

    monkeypatch.setattr(RawKv, "put", never)
    assert cause_of_first_up(tmp_path, timeout_s=12)["name"] == "not-serving"


@provokes("replica-behind")
def test_replica_behind(virtual_cluster, monkeypatch):
    """tikv1 answers every request, but drops the Raft messages of the other stores."""
    deliver, deaf_pids = Engine.deliver, set()

    def deliver_unless_deaf(engine, packed):
        return None if environment.current().pid() in deaf_pids else deliver(engine, packed)

    async def steps(cluster):
        deaf_pids.add(cluster.member("tikv1").pid)
        cause = cause_in(await verify(cluster, 14))
        assert (cause["name"], cause["members"]) == ("replica-behind", ["tikv1"])
        deaf_pids.clear()
        assert (await verify(cluster, 60)).is_ready

    monkeypatch.setattr(Engine, "deliver", deliver_unless_deaf)
    virtual_cluster(steps)


@provokes("slow-disk")
def test_slow_disk(tmp_path, monkeypatch):
    """Every sync of a store takes longer than a probe waits for its answer."""
    open_storage = VirtualStorage.open

    def open_slow(path, *arguments):
        storage = open_storage(path, *arguments)
        if path.name in STORES:
            storage.delay_syncs(2.5)
        return storage

    monkeypatch.setattr(VirtualStorage, "open", open_slow)
    assert cause_of_first_up(tmp_path, timeout_s=15)["name"] == "slow-disk"


@provokes("clock-jump")
def test_clock_jump(tmp_path, monkeypatch):
    """The clock of every PD is an hour behind."""
    start = VirtualMemberProcess.__init__

    def start_with_slow_clock(run, plan, member, host, on_end):
        if member.role is Role.PD:
            clock = host.environment
            now = clock.now
            clock.now = lambda: now() - 3600
            clock.now_ns = lambda: int(clock.now() * 1e9)
        start(run, plan, member, host, on_end)

    monkeypatch.setattr(VirtualMemberProcess, "__init__", start_with_slow_clock)
    cause = cause_of_first_up(tmp_path, timeout_s=8)
    assert cause["name"] == "clock-jump"
    assert re.search(r"36\d\d s behind", cause["text"])
