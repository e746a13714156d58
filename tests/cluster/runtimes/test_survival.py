"""Tests of cleanup after the keeper or the command that started it is killed, including PID reuse."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from standins import STAND_INS, has_served, run, up

from drillyard.errors import Busy, KeeperFailed, WrongState
from drillyard.model.deployment import Deployment, Operation, RuntimeEventKind
from drillyard.model.topology import Role, Topology
from drillyard.runtimes import journal
from drillyard.runtimes.local import keeper_client, plans
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.runtimes.local.sockets import keeper_socket
from drillyard.system.locks import command_lock
from drillyard.system.processes import identity, signal_if_same
from tests.support.waiting import until_async


def member_processes(deployment: Deployment) -> list[tuple[int, str | None]]:
    return [(m.pid, identity(m.pid)) for m in deployment.members if m.pid is not None]


def kill_keeper(deployment: Deployment) -> None:
    assert deployment.keeper_pid is not None
    known = identity(deployment.keeper_pid)
    os.kill(deployment.keeper_pid, signal.SIGKILL)
    assert keeper_client.wait_for_exits([(deployment.keeper_pid, known)], 10) == ()


def test_no_member_outlives_a_killed_keeper(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime, pd=3, tikv=3)
        await runtime.operate_member("a", "tikv2", Operation.PAUSE)  # paused members must be killed too
        known = member_processes(deployment)
        kill_keeper(deployment)
        assert keeper_client.wait_for_exits(known, 10) == ()  # without any cleanup by a Drillyard command
        after = await runtime.deployment("a")
        assert not after.is_up
        for member in after.members:
            assert member.exit is not None
            assert (member.exit.code, member.exit.signal, member.exit.asked) == (None, None, False)
            assert str(member.exit) == "exit code unknown, unexpected, keeper lost"

    run(scenario())


def test_cluster_restarts_on_the_same_plan_after_keeper_loss(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        before = await up(runtime)
        kill_keeper(before)
        assert keeper_socket(before.directory).exists()  # a stale socket file
        after = await runtime.start(await runtime.plan(name="a"))
        assert after.is_up
        assert [m.addresses for m in after.members] == [m.addresses for m in before.members]
        assert all(m.exit is None for m in after.members)  # a new start clears earlier exits
        assert (await runtime.stop("a")).is_clean

    run(scenario())


def test_down_after_a_lost_keeper_proves_that_its_members_are_gone(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        known = member_processes(deployment)
        kill_keeper(deployment)
        report = await runtime.stop("a")
        assert report.is_clean
        assert {pid for pid, _ in known} < set(report.checked_pids)
        assert not keeper_socket(deployment.directory).exists()

    run(scenario())


def test_requested_exit_stays_requested_after_keeper_loss(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime, behaviours={"tikv0": "ignore-term"})
        stopping = asyncio.create_task(runtime.operate_member("a", "tikv0", Operation.STOP))
        async for event in runtime.watch("a"):
            if event.kind is RuntimeEventKind.STOPPING:
                break
        kill_keeper(deployment)
        with pytest.raises(KeeperFailed, match="exited during the request"):
            await stopping
        ends = {m.name: m.exit for m in (await runtime.deployment("a")).members}
        assert {name: end and end.asked for name, end in ends.items()} == {"tikv0": True, "pd0": False}

    run(scenario())


def test_watch_reports_member_exits_after_keeper_loss(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        events = []
        async for event in runtime.watch("a"):
            events.append(event)
            if len(events) == 2:
                kill_keeper(deployment)
        assert [(e.member, e.kind) for e in events[2:]] == [
            ("pd0", RuntimeEventKind.EXITED),
            ("tikv0", RuntimeEventKind.EXITED),
        ]
        assert all(e.exit is not None and e.exit.note.startswith("keeper lost") for e in events[2:])

    run(scenario())


def test_a_watch_ends_with_the_deployment(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await up(runtime)
        stopping = None
        kinds = []
        async for event in runtime.watch("a"):
            kinds.append((event.member, event.kind))
            if len(kinds) == 2:
                stopping = asyncio.create_task(runtime.stop("a"))
        assert stopping is not None
        assert (await stopping).is_clean
        assert kinds[2:] == [
            ("tikv0", RuntimeEventKind.STOPPING),
            ("tikv0", RuntimeEventKind.EXITED),
            ("pd0", RuntimeEventKind.STOPPING),
            ("pd0", RuntimeEventKind.EXITED),
        ]

    run(scenario())


COMMAND = """
import asyncio, pathlib, sys
sys.path.insert(0, {tests!r})
from standins import STAND_INS
from drillyard.runtimes.local.runtime import LocalRuntime
async def main():
    runtime = LocalRuntime(pathlib.Path({home!r}))
    plan = await runtime.plan(name="a")
    print("starting", flush=True)
    await runtime.start(plan)
    print("started", flush=True)
    await asyncio.sleep(600)
asyncio.run(main())
"""


def test_the_keeper_outlives_a_killed_command(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        code = COMMAND.format(tests=str(Path(__file__).parent), home=str(runtime.home.root))
        command = await asyncio.create_subprocess_exec(sys.executable, "-c", code, stdout=asyncio.subprocess.PIPE)
        assert command.stdout is not None
        assert [await command.stdout.readline() for _ in range(2)] == [b"starting\n", b"started\n"]
        command.kill()
        await command.wait()
        deployment = await runtime.deployment("a")
        assert [m.running for m in deployment.members] == [True, True]
        assert identity(deployment.keeper_pid or 0) is not None
        assert (await runtime.start(await runtime.plan(name="a"))).keeper_pid == deployment.keeper_pid
        assert (await runtime.stop("a")).is_clean

    run(scenario())


@pytest.mark.parametrize("after_s", [0.0, 0.1, 0.2, 0.3, 0.4, 0.6])
def test_cluster_is_usable_after_a_command_is_killed_during_startup(runtime: LocalRuntime, after_s: float) -> None:
    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        code = COMMAND.format(tests=str(Path(__file__).parent), home=str(runtime.home.root))
        command = await asyncio.create_subprocess_exec(sys.executable, "-c", code, stdout=asyncio.subprocess.PIPE)
        assert command.stdout is not None
        assert await command.stdout.readline() == b"starting\n"
        await asyncio.sleep(after_s)  # kill the command at an arbitrary point during startup
        command.kill()
        await command.wait()
        await until_async(lambda: is_unlocked(plan.directory))  # a starting keeper holds the command lock
        assert (await runtime.start(await runtime.plan(name="a"))).is_up
        report = await runtime.stop("a")
        assert (report.is_clean, len(report.checked_pids)) == (True, 3)

    run(scenario())


def is_unlocked(directory: Path) -> bool:
    try:
        with command_lock(directory, "look"):
            return True
    except Busy:
        return False


def test_keeper_starts_even_if_its_launcher_has_exited(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        plan.write_files(keeper_socket(plan.directory), "pdeathsig")
        reader, writer = os.pipe()
        os.close(reader)
        with command_lock(plan.directory, "start") as lock:
            handles = [lock, writer]
            command = [
                sys.executable,
                "-P",
                "-m",
                "drillyard.runtimes.local.keeper",
                str(plan.directory),
                *map(str, handles),
            ]
            await asyncio.to_thread(subprocess.run, command, pass_fds=handles, check=True, timeout=30)
        os.close(writer)
        await until_async(lambda: keeper_socket(plan.directory).exists())
        await until_async(lambda: has_served(plan.out_path("tikv0"), 1))
        assert (await runtime.deployment("a")).is_up

    run(scenario())


def test_missing_keeper_socket_is_reported_and_down_is_graceful(
    runtime: LocalRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keeper_client, "NO_SOCKET_S", 0.1)

    async def scenario() -> None:
        deployment = await up(runtime)
        keeper_socket(deployment.directory).unlink()
        with pytest.raises(KeeperFailed, match="socket is missing; run `drillyard down --name a` to stop it"):
            await runtime.deployment("a")
        report = await runtime.stop("a")
        assert (report.is_clean, set(report.stopped), report.killed) == (True, {"pd0", "tikv0"}, ())

    run(scenario())


def test_a_terminated_keeper_stops_its_members_in_order(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        assert deployment.keeper_pid is not None
        known = identity(deployment.keeper_pid)
        os.kill(deployment.keeper_pid, signal.SIGTERM)
        assert await asyncio.to_thread(keeper_client.wait_for_exits, [(deployment.keeper_pid, known)], 10) == ()
        after = await runtime.deployment("a")
        assert [str(m.exit) for m in after.members] == ["exit code 0, requested, down"] * 2

    run(scenario())


def test_hung_keeper_is_reported_and_killed_by_down(runtime: LocalRuntime, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        known = member_processes(deployment)
        assert deployment.keeper_pid is not None
        monkeypatch.setattr(keeper_client, "REQUEST_TIMEOUT_S", 0.2)
        monkeypatch.setattr("drillyard.runtimes.local.runtime.STOP_MARGIN_S", -29.5)
        os.kill(deployment.keeper_pid, signal.SIGSTOP)
        with pytest.raises(KeeperFailed, match="is not responding"):
            await runtime.deployment("a")
        report = await runtime.stop("a")
        assert report.is_clean
        assert set(report.killed) == {"pd0", "tikv0"}
        assert keeper_client.wait_for_exits(known, 0) == ()

    run(scenario())


def test_reused_pid_is_never_signalled(runtime: LocalRuntime) -> None:
    stranger = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    try:

        async def scenario() -> None:
            deployment = await up(runtime)
            kill_keeper(deployment)
            book = journal.Journal(deployment.directory / "journal.jsonl")
            book.write(journal.STARTED, "pd0", pid=stranger.pid, identity="another-start")
            assert (await runtime.stop("a")).is_clean
            assert stranger.poll() is None
            end = (await runtime.deployment("a")).member("pd0").exit
            assert end is not None
            assert end.note == "keeper lost"

        run(scenario())
        assert not signal_if_same(stranger.pid, "another-start", signal.SIGKILL)
        assert stranger.poll() is None
        assert signal_if_same(stranger.pid, identity(stranger.pid) or "", signal.SIGKILL)
        assert stranger.wait(10) == -signal.SIGKILL
        assert identity(stranger.pid) is None
    finally:
        stranger.kill()
        stranger.wait()


def test_members_that_outlive_their_keeper_are_killed(runtime: LocalRuntime) -> None:
    """If the kernel does not kill the members along with their keeper, the next command kills them."""
    left = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"], start_new_session=True)
    try:

        async def scenario() -> None:
            deployment = await up(runtime)
            kill_keeper(deployment)
            book = journal.Journal(deployment.directory / "journal.jsonl")
            book.write(journal.STARTED, "tikv0", pid=left.pid, identity=identity(left.pid))
            end = (await runtime.deployment("a")).member("tikv0").exit
            assert end is not None
            assert (end.asked, end.note) == (False, "keeper lost, killed during cleanup")

        run(scenario())
        assert left.wait(10) == -signal.SIGKILL
    finally:
        left.kill()
        left.wait()


def test_pipe_guard_kills_members_without_pdeathsig(runtime: LocalRuntime, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("drillyard.runtimes.local.runtime.GUARD", "pipe")

    async def scenario() -> None:
        deployment = await up(runtime, tikv=2)
        gone = (await runtime.deployment("a")).member("tikv1").pid
        await runtime.operate_member("a", "tikv1", Operation.KILL)
        known = member_processes(await runtime.deployment("a"))
        assert (len(known), gone in dict(known)) == (2, False)
        kill_keeper(deployment)
        assert await asyncio.to_thread(keeper_client.wait_for_exits, known, 10) == ()
        await until_async(
            lambda: not keeper_client.is_alive(deployment.directory)
        )  # the guard holds the lock until it is done
        assert not (await runtime.deployment("a")).is_up
        again = await runtime.start(await runtime.plan(name="a"))
        await until_async(lambda: all(has_served(m.out_path, 2) for m in again.members))
        report = await runtime.stop("a")  # the guard exits with its keeper
        assert (report.is_clean, report.killed) == (True, ())
        await until_async(lambda: not keeper_client.is_alive(deployment.directory))

    run(scenario())


def test_busy_error_reports_the_lock_holder(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        with (
            command_lock(plan.directory, "start"),
            pytest.raises(Busy, match=rf"start \(pid {os.getpid()}\)"),
        ):
            await runtime.start(plan)
        assert not (await runtime.deployment("a")).is_up
        await runtime.start(plan)
        with command_lock(plan.directory, "stop"), pytest.raises(Busy, match=r"stop \(pid"):
            await runtime.stop("a")

    run(scenario())


def test_two_starts_at_once_make_one_keeper(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        outcomes = await asyncio.gather(*(runtime.start(plan) for _ in range(4)), return_exceptions=True)
        started = [o for o in outcomes if isinstance(o, Deployment)]
        assert len(started) == 1
        assert all(isinstance(o, Deployment | Busy) for o in outcomes)
        whats = [r["what"] for r in journal.read(plan.directory / "journal.jsonl")]
        assert whats.count(journal.KEEPER_STARTED) == 1

    run(scenario())


def test_a_start_after_an_abandoned_stop_waits_for_it(runtime: LocalRuntime, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(plans.GRACE_S, Role.TIKV, 2.0)

    async def scenario() -> None:
        first = await up(runtime, behaviours={"tikv0": "ignore-term"})
        _, writer = await asyncio.open_unix_connection(keeper_socket(first.directory))
        writer.write(json.dumps({"id": 1, "do": "stop-all"}).encode() + b"\n")
        writer.close()
        await until_async(lambda: "stopping" in (first.directory / "journal.jsonl").read_text())
        now = await runtime.deployment("a")
        assert (now.is_up, now.is_stopping) == (False, True)
        with pytest.raises(WrongState, match="the cluster is stopping"):
            await runtime.operate_member("a", "pd0", Operation.RESTART)
        second = await runtime.start(await runtime.plan(name="a"))
        assert (second.is_up, second.keeper_pid != first.keeper_pid) == (True, True)
        assert [m.running for m in second.members] == [True, True]

    run(scenario())


def test_keeper_survives_malformed_requests(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        reader, writer = await asyncio.open_unix_connection(keeper_socket(deployment.directory))
        writer.write(b'garbage\n[]\n{"id": 1}\n{"id": 2, "do": "fly"}\n{"id": 3, "do": "fly", "member": "pd0"}\n')
        answers = [json.loads(await reader.readline()) for _ in range(5)]
        assert [(a["id"], a["ok"]) for a in answers] == [(None, False)] * 3 + [(2, False), (3, False)]
        writer.write(b"x" * (2 << 20))
        with contextlib.suppress(ConnectionError):  # the keeper closes the connection
            assert await reader.read() == b""
        assert [m.running for m in (await runtime.deployment("a")).members] == [True, True]

    run(scenario())


def test_slow_reader_does_not_block_the_keeper(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        _, writer = await asyncio.open_unix_connection(keeper_socket(deployment.directory), limit=1024)
        writer.write(b'{"id": 1, "do": "subscribe"}\n')
        request = b'{"id": 2, "do": "status"}\n'
        for _ in range(3000):  # enough responses to overflow the socket buffer
            writer.write(request)
        assert (await runtime.operate_member("a", "pd0", Operation.KILL)).exit.asked

    run(scenario())


def test_keeper_imports_no_heavy_modules() -> None:
    code = "import sys, drillyard.runtimes.local.keeper; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-P", "-c", code], text=True).split())
    assert "drillyard.runtimes.journal" in loaded
    assert not loaded & {"asyncio", "h2", "rocksdict", "psutil", "pydantic", "dataclasses", "subprocess"}


def test_journal_buffers_records_while_the_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "journal"
    book = journal.Journal(path)
    write, room = os.write, [20]

    def write_little(file: int, data: bytes) -> int:
        if not room[0]:
            raise OSError(errno.ENOSPC, "no space")
        written = write(file, data[: room[0]])
        room[0] -= written
        return written

    monkeypatch.setattr(os, "write", write_little)
    assert book.write(journal.STARTED, "pd0", pid=1, identity="x")["pid"] == 1
    book.write(journal.STOPPING, "pd0", by="stop")
    assert journal.read(path) == []
    room[0] = 10_000
    book.write(journal.EXITED, "pd0", code=0)
    assert [r["what"] for r in journal.read(path)] == [journal.STARTED, journal.STOPPING, journal.EXITED]


@pytest.mark.parametrize("torn", [b'{"at": 1, "what": "exi', b"\xff\xfe", b"[]\n", b'{"at": 1}\n'])
def test_journal_skips_only_the_corrupt_line(tmp_path: Path, torn: bytes) -> None:
    path = tmp_path / "journal"
    first = journal.Journal(path)
    first.write(journal.STARTED, "pd0", pid=1, identity="x")
    first.close()
    with path.open("ab") as file:
        file.write(torn)
    second = journal.Journal(path)
    second.write(journal.EXITED, "pd0", code=0)
    assert [r["what"] for r in journal.read(path)] == [journal.STARTED, journal.EXITED]
