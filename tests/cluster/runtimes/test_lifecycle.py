"""The local cluster lifecycle with stand-in servers: startup, exits, member operations and verified shutdown."""

from __future__ import annotations

import asyncio
import os
import signal
import stat
from pathlib import Path

import psutil
import pytest
from standins import STAND_INS, has_served, run, up

from drillyard.errors import NoSuchDeployment, NoSuchMember, WrongState
from drillyard.model.deployment import Deployment, Operation, RuntimeEventKind
from drillyard.model.topology import Topology
from drillyard.runtimes import journal
from drillyard.runtimes.local.keeper import Keeper
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.system.processes import identity
from tests.support.waiting import until_async


def pid_of(deployment: Deployment, member: str) -> int:
    pid = deployment.member(member).pid
    assert pid is not None
    return pid


def test_stop_verifies_that_processes_and_ports_are_released(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime, pd=3, tikv=3)
        assert deployment.is_up
        assert [m.running for m in deployment.members] == [True] * 6
        pids = {pid_of(deployment, m.name) for m in deployment.members}
        report = await runtime.stop("a")
        assert report.is_clean
        assert (set(report.stopped), report.killed) == ({m.name for m in deployment.members}, ())
        assert set(report.checked_pids) == pids | {deployment.keeper_pid}
        assert len(report.checked_ports) == 12
        assert not any(identity(pid) for pid in report.checked_pids)
        down = await runtime.deployment("a")
        assert not down.is_up
        assert all(m.exit is not None and m.exit.asked and m.exit.code == 0 for m in down.members)

    run(scenario())


def test_stores_stop_before_pd(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime, pd=2, tikv=2)
        await runtime.stop("a")
        records = journal.read(deployment.directory / "journal.jsonl")
        order = [(r["what"], r["member"][:-1]) for r in records if r["what"] in (journal.STOPPING, journal.EXITED)]
        assert order[:4] == sorted(order[:4], key=lambda o: o[0] == journal.EXITED)
        assert [role for _, role in order] == ["tikv"] * 4 + ["pd"] * 4

    run(scenario())


def test_unexpected_exit_is_recorded_with_its_code(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await up(runtime, behaviours={"tikv0": "exit:3"})
        events = [event async for event in _until_exit(runtime)]
        how = events[-1].exit
        assert (events[-1].member, how.code, how.signal, how.asked) == ("tikv0", 3, None, False)
        now = await runtime.deployment("a")
        assert (now.member("tikv0").running, now.member("pd0").running) == (False, True)
        assert str(now.member("tikv0").exit) == "exit code 3, unexpected"

    run(scenario())


async def _until_exit(runtime: LocalRuntime):  # type: ignore[no-untyped-def]
    async for event in runtime.watch("a"):
        yield event
        if event.kind is RuntimeEventKind.EXITED:
            return


def test_a_signal_from_outside_is_recorded_and_pushed(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        events = _until_exit(runtime)
        replayed = [await anext(events), await anext(events)]
        assert {(e.member, e.kind, e.is_replay) for e in replayed} == {
            ("pd0", RuntimeEventKind.STARTED, True),
            ("tikv0", RuntimeEventKind.STARTED, True),
        }
        os.kill(pid_of(deployment, "pd0"), signal.SIGKILL)
        event = await anext(events)
        assert event.exit is not None
        assert (event.member, event.kind, event.is_replay) == ("pd0", RuntimeEventKind.EXITED, False)
        assert (event.exit.code, event.exit.signal_name, event.exit.asked) == (None, "SIGKILL", False)
        await events.aclose()

    run(scenario())


def test_kill_stop_start_and_restart_of_one_member(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        killed = (await runtime.operate_member("a", "tikv0", Operation.KILL)).exit
        assert (killed.signal_name, killed.asked, killed.note) == ("SIGKILL", True, "kill")
        with pytest.raises(WrongState, match="tikv0 is not running"):
            await runtime.operate_member("a", "tikv0", Operation.STOP)
        await runtime.operate_member("a", "tikv0", Operation.START)
        with pytest.raises(WrongState, match="tikv0 is already running"):
            await runtime.operate_member("a", "tikv0", Operation.START)
        await until_async(lambda: has_served(deployment.member("tikv0").out_path, 2))
        stopped = (await runtime.operate_member("a", "tikv0", Operation.STOP)).exit
        assert (stopped.code, stopped.asked, stopped.note) == (0, True, "stop")
        await runtime.operate_member("a", "tikv0", Operation.RESTART)  # restarting a stopped member starts it
        await until_async(lambda: has_served(deployment.member("tikv0").out_path, 3))
        await runtime.operate_member("a", "tikv0", Operation.RESTART)
        await until_async(lambda: has_served(deployment.member("tikv0").out_path, 4))
        now = (await runtime.deployment("a")).member("tikv0")
        assert (now.running, now.starts) == (True, 4)
        assert now.exit is not None
        assert (now.exit.note, now.exit.asked) == ("restart", True)

    run(scenario())


def test_the_request_is_written_before_it_is_carried_out(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        await runtime.operate_member("a", "pd0", Operation.KILL)
        kinds = [r["what"] for r in journal.read(deployment.directory / "journal.jsonl") if r.get("member") == "pd0"]
        assert kinds == [journal.STARTED, journal.STOPPING, journal.EXITED]

    run(scenario())


def test_pause_and_resume(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        pid = pid_of(deployment, "pd0")
        await runtime.operate_member("a", "pd0", Operation.PAUSE)
        assert psutil.Process(pid).status() == psutil.STATUS_STOPPED
        assert (await runtime.deployment("a")).member("pd0").paused
        with pytest.raises(WrongState, match="already paused"):
            await runtime.operate_member("a", "pd0", Operation.PAUSE)
        await runtime.operate_member("a", "pd0", Operation.RESUME)
        assert psutil.Process(pid).status() != psutil.STATUS_STOPPED
        with pytest.raises(WrongState, match="not paused"):
            await runtime.operate_member("a", "pd0", Operation.RESUME)

    run(scenario())


def test_external_pause_is_detected(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        events = runtime.watch("a")
        for _ in deployment.members:
            await anext(events)
        os.kill(pid_of(deployment, "tikv0"), signal.SIGSTOP)
        assert (await anext(events)).kind is RuntimeEventKind.PAUSED
        os.kill(pid_of(deployment, "tikv0"), signal.SIGCONT)
        assert (await anext(events)).kind is RuntimeEventKind.RESUMED

    run(scenario())


def test_brief_stops_are_not_recorded_as_pauses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr("drillyard.runtimes.local.keeper.time.monotonic", lambda: now)
    book = journal.Journal(tmp_path / "journal.jsonl")
    keeper = Keeper({"members": [], "guard": "pdeathsig"}, book, -1)
    keeper.record(journal.STARTED, "tikv0", pid=1, identity="1")
    for _ in range(5):  # brief stops, several times a second
        keeper._on_stop_or_continue("tikv0", 1, is_stop=True)
        now += 0.09
        assert keeper.record_external_pauses() == pytest.approx(0.16)
        keeper._on_stop_or_continue("tikv0", 1, is_stop=False)
        assert keeper.record_external_pauses() is None
    keeper._on_stop_or_continue("tikv0", 1, is_stop=True)
    now += 0.3
    keeper.record_external_pauses()
    assert keeper.state.runs["tikv0"]["paused"]
    keeper._on_stop_or_continue("tikv0", 1, is_stop=False)
    kinds = [record["what"] for record in journal.read(tmp_path / "journal.jsonl")]
    assert kinds == [journal.STARTED, journal.PAUSED, journal.RESUMED]


def test_a_paused_member_can_be_stopped_restarted_and_killed(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        await runtime.operate_member("a", "tikv0", Operation.PAUSE)
        assert (await runtime.operate_member("a", "tikv0", Operation.STOP)).exit.code == 0
        await runtime.operate_member("a", "tikv0", Operation.START)
        await until_async(lambda: has_served(deployment.member("tikv0").out_path, 2))
        await runtime.operate_member("a", "tikv0", Operation.PAUSE)
        await runtime.operate_member("a", "tikv0", Operation.RESTART)
        await until_async(lambda: has_served(deployment.member("tikv0").out_path, 3))
        await runtime.operate_member("a", "tikv0", Operation.PAUSE)
        assert (await runtime.operate_member("a", "tikv0", Operation.KILL)).exit.signal_name == "SIGKILL"
        await runtime.operate_member("a", "pd0", Operation.PAUSE)
        assert (await runtime.stop("a")).is_clean

    run(scenario())


def test_member_ignoring_sigterm_is_killed_after_the_grace_period(
    runtime: LocalRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    from drillyard.model.topology import Role
    from drillyard.runtimes.local import plans

    monkeypatch.setitem(plans.GRACE_S, Role.TIKV, 0.3)

    async def scenario() -> None:
        await up(runtime, behaviours={"tikv0": "ignore-term"})
        one = (await runtime.operate_member("a", "tikv0", Operation.STOP)).exit
        assert (one.signal_name, one.asked, one.note) == ("SIGKILL", True, "stop, killed after the 0.3 s grace period")
        await runtime.operate_member("a", "tikv0", Operation.START)
        out = (await runtime.deployment("a")).member("tikv0").out_path
        await until_async(lambda: has_served(out, 2))
        report = await runtime.stop("a")
        assert (report.stopped, report.killed, report.is_clean) == (("tikv0", "pd0"), ("tikv0",), True)

    run(scenario())


def test_kill_completes_a_pending_stop(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await up(runtime, behaviours={"tikv0": "ignore-term"})
        stopping = asyncio.create_task(runtime.operate_member("a", "tikv0", Operation.STOP))
        async for event in runtime.watch("a"):
            if event.kind is RuntimeEventKind.STOPPING:
                break
        await runtime.operate_member("a", "tikv0", Operation.KILL)
        assert (await stopping).exit.signal_name == "SIGKILL"

    run(scenario())


def test_exec_failure_is_reported_as_exit_code_127(runtime: LocalRuntime, tmp_path: Path) -> None:
    broken = tmp_path / "broken"
    broken.write_text("#!/nowhere/at/all\n")
    broken.chmod(0o755)

    async def scenario() -> None:
        from drillyard.runtimes.local.plans import Executable, Executables

        executables = Executables(STAND_INS.pd, Executable.real(broken))
        await runtime.start(await runtime.plan(Topology.of(1, 1), "a", executables))
        async for event in runtime.watch("a"):
            if event.kind is RuntimeEventKind.EXITED:
                break
        member = (await runtime.deployment("a")).member("tikv0")
        assert member.kind == "real"
        assert member.exit is not None
        assert member.exit.code == 127
        assert f"cannot run {broken}" in member.out_path.read_text()

    run(scenario())


def test_stop_twice_and_delete(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        first = await runtime.stop("a")
        assert deployment.directory / "data" in first.kept
        again = await runtime.stop("a")
        assert (again.is_clean, again.stopped) == (True, ())
        report = await runtime.stop("a", delete_data=True)
        assert (report.data_deleted, report.kept, report.is_clean) == (True, (), True)
        assert not deployment.directory.exists()
        with pytest.raises(NoSuchDeployment, match="create one with `drillyard up`"):
            await runtime.stop("a")

    run(scenario())


def test_evidence_outlives_the_data(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        (deployment.evidence_dir / "bundle").mkdir()
        report = await runtime.stop("a", delete_data=True)
        assert (report.data_deleted, report.kept) == (True, (deployment.evidence_dir,))
        assert list(deployment.directory.iterdir()) == [deployment.evidence_dir]
        assert runtime.cluster_names() == ()

    run(scenario())


def test_a_restart_has_the_same_ports_and_data(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        before = await up(runtime, pd=2, tikv=2)
        await runtime.stop("a")
        plan = await runtime.plan(name="a")
        after = await runtime.start(plan)
        assert [m.addresses for m in after.members] == [m.addresses for m in before.members]
        assert [m.argv for m in after.members] == [m.argv for m in before.members]
        await until_async(lambda: all(has_served(m.out_path, 2) for m in after.members))
        for member in after.members:
            assert (member.data_dir / "starts").read_text().split()[-1] == str(member.pid)
            assert len((member.data_dir / "starts").read_text().split()) == 2
            assert member.starts == 1  # the count resets when the cluster starts

    run(scenario())


def test_starting_a_running_cluster_changes_nothing(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        first = await up(runtime)
        await runtime.operate_member("a", "tikv0", Operation.KILL)
        again = await runtime.start(await runtime.plan(name="a"))
        assert again.keeper_pid == first.keeper_pid
        assert not again.member("tikv0").running  # left down so that the user can investigate
        await runtime.operate_member("a", "pd0", Operation.KILL)
        fresh = await runtime.start(await runtime.plan(name="a"))
        assert [m.running for m in fresh.members] == [True, True]

    run(scenario())


def test_all_cluster_files_are_private(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        for path in (runtime.home.root, *deployment.directory.rglob("*")):
            if "__pycache__" not in path.parts:
                assert stat.S_IMODE(path.lstat().st_mode) & 0o077 == 0, path

    run(scenario())


def test_errors_list_the_valid_members_and_clusters(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await up(runtime)
        with pytest.raises(NoSuchMember, match="use one of: pd0, tikv0"):
            await runtime.operate_member("a", "tikv9", Operation.KILL)
        with pytest.raises(NoSuchDeployment, match="existing clusters: a"):
            await runtime.deployment("b")
        await runtime.stop("a")
        with pytest.raises(WrongState, match="is down; bring it up first"):
            await runtime.operate_member("a", "tikv0", Operation.KILL)

    run(scenario())
