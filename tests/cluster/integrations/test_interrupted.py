"""Tests of cleanup when pytest is interrupted or killed while a test is using a cluster."""

from __future__ import annotations

import os
import signal
import subprocess

from users_suite import PATIENCE_S, Ran, Suite

from drillyard.runtimes.local import keeper_client
from tests.support.waiting import until

HANGS = """
def test_that_hangs(tikv_cluster, fresh_tikv_cluster):
    fresh_tikv_cluster.kill("tikv0")
    draft = pathlib.Path("hangs.new")
    draft.write_text(str(os.getpid()))
    draft.rename("hangs")
    while True:  # a signal that comes just before one long sleep would be noticed after it
        time.sleep(0.05)
"""


def start_hanging_pytest(suite: Suite, *options: str) -> tuple[subprocess.Popen[str], int]:
    """Start pytest on a test that hangs. Return the pytest process and the PID of the process running the test."""
    suite.write("test_hangs.py", HANGS)
    process = suite.begin(*options)
    flag = suite.directory / "hangs"
    until(lambda: flag.exists() or process.poll() is not None, "the test to hang", timeout_s=PATIENCE_S)
    assert process.poll() is None, suite.end(process).out
    return process, int(flag.read_text())


def all_keepers_exited(suite: Suite) -> bool:
    return not any(keeper_client.is_alive(path) for path in (suite.home / "deployments").iterdir())


def test_an_interruption_saves_evidence_and_takes_everything_down(suite: Suite) -> None:
    process, _ = start_hanging_pytest(suite)
    process.send_signal(signal.SIGINT)
    ran = suite.end(process)
    assert ran.code == 2, ran.out
    lines = [line for line in ran.out.splitlines() if line.startswith("test_hangs.py::test_that_hangs: interrupted; ")]
    assert len(lines) == 2, "expected one line per cluster"
    assert list(suite.deployments().values()) == [["evidence"], ["evidence"]]
    assert any('"signal_name": "SIGKILL"' in path.read_text() for path in suite.home.rglob("members.json"))


def test_an_interruption_of_workers_leaves_nothing_running(suite: Suite) -> None:
    process, worker = start_hanging_pytest(suite, "-n", "1")
    for pid in (worker, process.pid):  # like Ctrl-C, which signals the whole foreground process group
        os.kill(pid, signal.SIGINT)
    assert suite.end(process).code == 2
    until(lambda: all_keepers_exited(suite), "all keepers to exit", timeout_s=PATIENCE_S)


def test_killed_pytest_stops_its_clusters_and_the_next_run_removes_them(suite: Suite) -> None:
    process, pid = start_hanging_pytest(suite)
    assert pid == process.pid
    process.kill()
    process.wait()
    until(
        lambda: all_keepers_exited(suite),
        "the keepers to stop their clusters after pytest was killed",
        timeout_s=PATIENCE_S,
    )
    left = list(suite.deployments())
    assert len(left) == 2
    suite.write("test_hangs.py", "def test_next(tikv_cluster):\n    assert tikv_cluster.report.is_ready\n")
    ran: Ran = suite.run()
    assert ran.code == 0, ran.out
    for name in left:
        ran.line(f"{name} was removed because the program that started it had been killed")
    assert suite.deployments() == {}
