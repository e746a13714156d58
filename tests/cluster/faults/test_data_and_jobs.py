"""Tests of data, host and job faults: the symptoms that an operator sees, and the actions that repair them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import psutil
import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import ActionResult, Outcome, Policy
from drillyard.errors import PlanUnreadable
from drillyard.faults.fault import FaultRefused, InjectedFault
from drillyard.faults.ledger import UndoneBy, opened
from drillyard.load.plan import LoadPlan
from drillyard.operations.run_load import run_load_generator
from drillyard.runtimes.local import plans
from tests.support.waiting import until

if TYPE_CHECKING:
    from pathlib import Path

    from conftest import Faults

ACCOUNTS = "usertable:account"


@pytest.fixture(autouse=True)
def _healthy_cluster(faults: Faults) -> Iterator[None]:
    faults.at.heal()
    yield
    faults.heal_all()


def call(faults: Faults, name: str, **arguments: Any) -> ActionResult:
    async def once() -> ActionResult:
        async with faults.yard.open_cluster(faults.name) as cluster:
            return await ActionExecutor(cluster, Policy.ALL).call(name, arguments)

    return asyncio.run(once())


def act(faults: Faults, name: str, **arguments: Any) -> Any:
    answer = call(faults, name, **arguments)
    assert answer.outcome is Outcome.DONE, answer.why
    return answer.value


def undone_by(faults: Faults, fault: InjectedFault) -> str:
    until(lambda: fault.id not in [one.id for one in faults.active()], "the fault to be undone")
    with opened(faults.home) as ledger:
        return ledger.state_changes(fault.id)[-1][2]


def store_id(faults: Faults, member: str) -> int:
    return max(one["store"]["id"] for one in act(faults, "stores")["stores"] if one["member"] == member)


def data_dir(faults: Faults, member: str) -> Path:
    return asyncio.run(faults.yard.runtime.deployment(faults.name)).member(member).data_dir


def break_store(faults: Faults, kind: str, member: str) -> InjectedFault:
    (data_dir(faults, member) / "old").touch()
    fault = faults.add(kind, member)
    assert fault.has_effect
    assert faults.state(member) == "exited"
    assert any("duplicated store address" in line for line in act(faults, "logs", member=member))
    assert not (data_dir(faults, member) / "old").exists()
    host = act(faults, "host", member=member)
    assert host["last_end"]["how"] == "exit code 1"
    assert any(one["path"].endswith(".2") for one in host["directories"]) == (kind != "wipe")
    return fault


@pytest.mark.parametrize("kind", ["wipe", pytest.param("wrong-data-dir", marks=pytest.mark.long)])
def test_the_undo_gives_a_store_its_data_back(faults: Faults, kind: str) -> None:
    before, data = store_id(faults, "tikv1"), data_dir(faults, "tikv1")
    faults.heal(break_store(faults, kind, "tikv1"))
    faults.at.heal()
    assert (store_id(faults, "tikv1"), data_dir(faults, "tikv1")) == (before, data)
    assert list(data.parent.parent.rglob("old")) == [data / "old"]
    assert list(data.parent.glob("tikv1*")) == [data]


def test_restoring_the_path_repairs_wrong_data_dir(faults: Faults) -> None:
    fault = break_store(faults, "wrong-data-dir", "tikv1")
    for path in ("data/tikv0", "data/tikv1/../tikv0", "data/tikv1.9", "logs", str(faults.home)):
        assert "is not one of tikv1's data directories" in call(faults, "set-data-dir", member="tikv1", path=path).why
    assert act(faults, "set-data-dir", member="tikv1", path="data/tikv1") == {"before": "data/tikv1.2"}
    assert faults.active()
    act(faults, "start", member="tikv1")
    assert undone_by(faults, fault) == UndoneBy.HANDLED
    assert call(faults, "set-data-dir", member="tikv1", path="data/tikv1.2").why == "tikv1 is running"


@pytest.mark.long
def test_deleting_the_old_store_and_restarting_repairs_a_wipe(faults: Faults) -> None:
    before = store_id(faults, "tikv0")
    fault = break_store(faults, "wipe", "tikv0")

    async def delete() -> None:
        async with faults.yard.open_cluster(faults.name) as cluster:
            await cluster.pd.remove_store(before, is_destroyed=True)

    asyncio.run(delete())
    act(faults, "start", member="tikv0")
    assert undone_by(faults, fault) == UndoneBy.HANDLED
    assert store_id(faults, "tikv0") > before


@pytest.mark.parametrize("kind", ["wipe", pytest.param("wrong-data-dir", marks=pytest.mark.long)])
def test_replace_ends_the_fault_and_the_new_store_stays(faults: Faults, kind: str) -> None:
    before = store_id(faults, "tikv2")
    fault = break_store(faults, kind, "tikv2")
    act(faults, "replace", member="tikv2")
    assert undone_by(faults, fault) == UndoneBy.HANDLED
    assert store_id(faults, "tikv2") > before
    assert faults.state("tikv2") == "running"
    assert not (data_dir(faults, "tikv2") / "old").exists()


def test_invalid_target_and_job_name_are_rejected(faults: Faults) -> None:
    with pytest.raises(FaultRefused, match="is a PD"):
        faults.add("wipe", "pd0")
    with pytest.raises(FaultRefused, match="is not a valid job name"):
        faults.add("batch", "user", job="two words")


def test_data_directory_is_persisted_in_the_plan(faults: Faults, tmp_path: Path) -> None:
    plan = replace(plans.load(data_dir(faults, "pd0").parent.parent), directory=tmp_path, data_dirs={})
    plans.save(plan)
    assert "data_dirs" not in (tmp_path / plans.FILE).read_text(), (
        "the default plan should keep the format of earlier releases"
    )
    assert plans.load(tmp_path).data_dir("tikv0") == tmp_path / "data/tikv0"
    plans.save(plan.with_data_dir("tikv0", "tikv0.2"))
    assert plans.load(tmp_path).data_dir("tikv0") == tmp_path / "data/tikv0.2"
    plans.save(plan.with_data_dir("tikv0", "tikv0./../../logs"))
    with pytest.raises(PlanUnreadable, match="does not match its member"):
        plans.load(tmp_path)


def test_a_batch_commits_and_changes_no_balance(faults: Faults) -> None:
    def batch() -> None:
        fault = faults.add("batch", ACCOUNTS, for_s=3.0, keys=5)
        assert fault.has_effect
        assert undone_by(faults, fault) == UndoneBy.TIME
        jobs = {one["name"]: one for one in act(faults, "clients")["jobs"]}
        assert (jobs["bank"]["state"], jobs["nightly-import"]["state"]) == ("running", "finished")
        assert jobs["bank"]["last_30_s"]["timestamp_calls"]

    async def under_load() -> None:
        plan = LoadPlan("bank", rate=5, keys=20, timeout_s=1.0)
        async with faults.yard.open_cluster(faults.name) as cluster, run_load_generator(cluster, plan) as load:
            await load.ready()
            await asyncio.to_thread(batch)
            end = await load.stop()
        assert end.is_good, end
        assert end.failed

    asyncio.run(under_load())


def test_rolling_back_a_batch_marks_the_fault_as_handled(faults: Faults) -> None:
    fault = faults.add("batch", "item", for_s=600.0, job="export")
    left = faults.add("lock-left", "order")

    def times_to_live() -> dict[str, float]:
        return {one["primary"]: one["ttl_s"] for one in act(faults, "locks", older_s=0)}

    first = times_to_live()
    until(lambda: times_to_live()["item/export"] > first["item/export"], "the lock's TTL to be extended")
    assert times_to_live()["order/nightly-import"] == first["order/nightly-import"]
    assert [one["state"] for one in act(faults, "clients")["jobs"][-2:]] == ["running", "gone"]
    faults.heal(left)
    until(lambda: act(faults, "end-transactions", older_s=5), "the transaction to be old enough to roll back")
    assert undone_by(faults, fault) == UndoneBy.HANDLED
    assert act(faults, "clients")["jobs"][-2]["state"] == "gone"


def test_ping_shows_which_link_is_cut_or_slow(faults: Faults) -> None:
    faults.add("cut", "tikv1", peer="clients")
    faults.add("latency", "tikv1", peer="tikv0", delay_ms=100)

    def is_shown() -> bool:
        found = act(faults, "ping", member="tikv1")
        unreachable = [name for name, one in found.items() if not one["reachable"]]
        return unreachable == ["clients"] and found["tikv0"]["max_ms"] >= 100

    until(is_shown, "ping to show both link faults")


def test_corrupt_file_is_diagnosed_and_restored(faults: Faults) -> None:
    act(faults, "restart", member="tikv1")  # the restart flushes a table file that can be corrupted
    faults.at.heal()
    fault = faults.add("corrupt", "tikv1")
    assert fault.has_effect
    assert faults.at.cluster.verify().trouble.cause.name == "data-corrupted"
    faults.heal_all()
    assert faults.at.cluster.verify(60).is_ready


def unreachable_from(faults: Faults, member: str) -> list[str]:
    return [name for name, one in act(faults, "ping", member=member).items() if not one["reachable"]]


def test_actions_fail_on_a_host_that_is_down(faults: Faults) -> None:
    faults.add("host-down", "tikv1")
    for name in ("start", "replace", "logs", "host", "ping", "files", "config-file"):
        assert call(faults, name, member="tikv1").why == "tikv1's host is not responding: no route to host", name
    until(lambda: unreachable_from(faults, "tikv0") == ["tikv1"], "tikv1 to be the only unreachable member")
    faults.heal_all()
    assert faults.state("tikv1") == "running"


@pytest.mark.parametrize("is_handled", [True, False])
def test_process_holding_a_port_is_listed_and_terminated(faults: Faults, is_handled: bool) -> None:
    fault = faults.add("take-port", "tikv1")
    assert faults.at.cluster.verify().trouble.cause.name == "port-taken"
    (listener,) = act(faults, "host", member="tikv1")["listeners"]
    process = psutil.Process(listener["pid"])
    assert listener["program"] == "python"
    assert call(faults, "end-process", member="tikv1", pid=listener["pid"] + 1).outcome is Outcome.REFUSED
    assert call(faults, "end-process", member="tikv0").outcome is Outcome.REFUSED
    if is_handled:
        act(faults, "end-process", member="tikv1", pid=listener["pid"])
        act(faults, "start", member="tikv1")
        assert undone_by(faults, fault) == UndoneBy.HANDLED
    faults.heal_all()
    until(lambda: not process.is_running() or process.status() == psutil.STATUS_ZOMBIE, "the listening process to exit")
    assert faults.at.cluster.verify(60).is_ready


def test_each_old_log_that_is_deleted_gives_its_space_back(faults: Faults) -> None:
    def available() -> int:
        async def read() -> int:
            async with faults.yard.open_cluster(faults.name) as cluster:
                return (await cluster.store_of("tikv1")).available

        return asyncio.run(read())

    fault = faults.add("old-logs", "tikv1", left_mb=300)
    (first, size), *others = act(faults, "files", member="tikv1")["old_logs"].items()
    assert available() < 301 << 20
    assert act(faults, "files", member="tikv0")["old_logs"] == {}
    for pattern in ("../*", "*", "logs/../plan.json", "logs/tikv1.log", "logs/tikv0*"):
        assert call(faults, "delete-files", member="tikv1", pattern=pattern).outcome is Outcome.REFUSED, pattern
    assert act(faults, "delete-files", member="tikv1", pattern=first) == [first]
    until(lambda: available() > 400 << 20, f"PD to report part of the {size} freed bytes", 90)
    assert len(act(faults, "delete-files", member="tikv1", pattern="logs/*")) == len(others)
    assert undone_by(faults, fault) == UndoneBy.HANDLED


def test_a_leader_with_a_blocked_client_port_stays_the_leader(faults: Faults) -> None:
    def keeps_leadership() -> bool:
        """Block the leader's client port and return True if it is still the leader afterwards.

        The caller retries, because a machine stall can also trigger an election. If the fault triggered one, every
        attempt would fail.
        """
        leader = faults.at.cluster.verify(60).pd_leader
        began = time.time()
        assert faults.add("block-port", leader).has_effect
        until(lambda: not unreachable_from(faults, leader), "the leader's host to reach all peers")
        until(lambda: time.time() > began + 5, "several election timeouts have passed")
        faults.heal_all()
        return faults.at.cluster.verify(60).pd_leader == leader

    assert any(keeps_leadership() for _ in range(3))
    with pytest.raises(FaultRefused, match="is a TiKV store"):
        faults.add("block-port", "tikv0")


def test_the_clients_of_a_job_conflict_on_one_key(faults: Faults) -> None:
    def errors() -> list[dict[str, Any]]:
        return next(job for job in act(faults, "clients")["jobs"] if job["name"] == "counting")["latest_errors"]

    fault = faults.add("job", "counting", keys=1, clients=4, rate=20, prefix="counter")
    until(errors, "an update has failed")
    assert {one["key"] for one in errors()} == {"counter0"}
    assert call(faults, "stop-job", job="another").outcome is Outcome.REFUSED
    act(faults, "stop-job", job="counting")
    assert undone_by(faults, fault) == UndoneBy.HANDLED
    assert [job["state"] for job in act(faults, "clients")["jobs"] if job["name"] == "counting"] == ["finished"]
