"""Workloads on a running cluster, including a killed store, lost data and a killed parent process."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from drillyard import load
from drillyard.clients.region_requests import RegionRequestSender, RequestNotApplied
from drillyard.clients.tikv import RawClient
from drillyard.load import BadPlan, LoadPlan, LoadResult, history
from tests.support import attempts
from tests.support.client_cluster import ClientCluster
from tests.support.waiting import until

PROGRESS_TIMEOUT_S = 30.0


async def wait_for_operations(running: load.RunningLoad, operations: int) -> None:
    """Wait until `operations` more operations have succeeded."""
    done = 0
    async with asyncio.timeout(PROGRESS_TIMEOUT_S):
        seen = len(running.lines)
        async for line in running.follow():
            seen -= 1
            if seen < 0 and line["kind"] == "second":
                done += line["operations"]
            if done >= operations:
                return


@pytest.mark.parametrize("plan", [LoadPlan("a", rate=100, keys=200), LoadPlan("bank", threads=3, keys=20)])
def test_a_killed_store_loses_nothing(cluster: ClientCluster, plan: LoadPlan, tmp_path: Path) -> None:
    leader = cluster.region_leader()

    async def run() -> LoadResult:
        async with load.running(cluster.pd_endpoints, plan) as running:
            await running.ready()
            await wait_for_operations(running, 20)
            await asyncio.to_thread(cluster.cluster.kill, leader)
            await wait_for_operations(running, 20)
            await asyncio.to_thread(cluster.start, leader)
            return await running.stop()

    end = asyncio.run(run())
    cluster.heal()
    assert end.is_good, end
    assert end.acknowledged > 20
    kinds = {entry[0] for entry in history.read_entries(Path(end.history))}
    assert history.LAST_READ in kinds
    Path(end.history).unlink()


def test_load_follows_changed_member_addresses(cluster: ClientCluster) -> None:
    """Two containers can swap addresses when they restart."""
    rows = cluster.cluster.status().members
    right = {address: address for row in rows for address in row.addresses.values()}
    stores, leader = {row.name: row.addresses["client"] for row in rows if row.role == "tikv"}, cluster.region_leader()
    one, other = stores.pop(leader), next(iter(stores.values()))
    swapped = right | {one: other, other: one}

    async def run() -> LoadResult:
        async with load.running(cluster.pd_endpoints, LoadPlan("a", rate=50, keys=10), dials=right) as running:
            await running.ready()
            running.redial(swapped)
            async with asyncio.timeout(PROGRESS_TIMEOUT_S):
                async for line in running.seconds():
                    if line["failed"] and not line["operations"]:
                        break
            running.redial(right)
            await wait_for_operations(running, 20)
            return await running.stop()

    assert asyncio.run(run()).is_good


def test_lost_writes_are_detected(cluster: ClientCluster, tmp_path: Path) -> None:
    """Simulate lost acknowledged writes by deleting two records with a separate client."""
    plan = LoadPlan("c", threads=2, keys=50, properties={"insertorder": "ordered"}, history=str(tmp_path / "h"))

    async def run() -> LoadResult:
        async with load.running(cluster.pd_endpoints, plan) as running:
            await running.ready()
            client = RawClient(cluster.pd_endpoints)
            for name in (b"usertable:user7", b"usertable:user8"):
                await attempts.served(partial(client.delete, name))
            client.close()
            return await running.stop()

    end = asyncio.run(run())
    assert end.lost == 2
    assert not end.is_good
    assert "1 acknowledged write was lost" in end.explanations[0]


def test_a_load_ends_by_itself(cluster: ClientCluster, tmp_path: Path) -> None:
    plan = LoadPlan("e", operations=200, keys=100, history=str(tmp_path / "h"))

    async def run() -> LoadResult:
        async with load.running(cluster.pd_endpoints, plan) as running:
            return await running.end()

    end = asyncio.run(run())
    assert (end.operations, end.failed, end.is_good) == (200, 0, True)


def test_a_plan_that_cannot_be_run_starts_nothing(cluster: ClientCluster) -> None:
    async def run() -> None:
        async with load.running(cluster.pd_endpoints, LoadPlan("x")):
            pass

    with pytest.raises(BadPlan, match="unknown workload 'x'"):
        asyncio.run(run())


def test_another_cluster_at_the_same_addresses_is_left_alone(cluster: ClientCluster) -> None:
    async def run() -> None:
        requests = RegionRequestSender(cluster.pd_endpoints, cluster_id=1)
        try:
            await requests.find_route(b"key")
        finally:
            requests.close()

    with pytest.raises(RequestNotApplied, match="a different cluster is responding at"):
        asyncio.run(run())


def test_the_load_ends_when_its_parent_is_gone(cluster: ClientCluster, tmp_path: Path) -> None:
    job = {"pd": cluster.pd_endpoints, "plan": {"rate": 20, "keys": 10, "history": str(tmp_path / "h")}}
    command = [sys.executable, "-m", "drillyard.load", json.dumps(job)]
    program = f"import subprocess, time; print(subprocess.Popen({command!r}).pid, flush=True); time.sleep(60)"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        pid = int(parent.stdout.readline())
        assert any('"ready"' in line for line in parent.stdout)
        parent.kill()
        until(lambda: not is_running(pid), "the workload process to exit")


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"


def test_sigint_still_outputs_the_data_check(cluster: ClientCluster, tmp_path: Path) -> None:
    job = {"pd": cluster.pd_endpoints, "plan": {"rate": 50, "keys": 10, "history": str(tmp_path / "h")}}
    with subprocess.Popen(
        [sys.executable, "-m", "drillyard.load", json.dumps(job)], stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        lines = (json.loads(line) for line in process.stdout)
        assert next(line for line in lines if line["kind"] == "second")["at"] <= time.time()
        process.send_signal(signal.SIGINT)
        end = list(lines)[-1]
    assert (end["kind"], end["lost"], end["wrong"], end["undecided"]) == ("end", 0, 0, 0)
    assert process.returncode == 0
