"""Runs one lane: its preparation, then pytest. Nothing is retried."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest

from tools.lanes.results import Result
from tools.lanes.servers import counting_servers
from tools.lanes.table import Lane


def run_lane(name: str, lane: Lane, root: Path, reports: Path) -> Result:
    """Run the lane in the checkout `root`. pytest's JUnit reports go to the folder `reports`."""
    shutil.rmtree(reports, ignore_errors=True)
    reports.mkdir(parents=True)
    began, cpu_before = time.monotonic(), _machine_cpu_s()
    problem, servers = _prepare(lane, root), None
    if not problem:
        commands = _pytest_commands(name, lane, reports)
        if lane.max_servers is None:
            problem = _run_tests(commands, root, os.environ)
        else:
            problem, servers = _run_within_budget(commands, root, lane.max_servers)
    passed, failed, skipped = _count_tests(reports.glob("*.xml"))
    if not problem and not passed:
        problem = "no test ran"
    return Result(problem, passed, failed, skipped, time.monotonic() - began, _machine_cpu_s() - cpu_before, servers)


def _prepare(lane: Lane, root: Path) -> str:
    for command in lane.prepare:
        if code := _run(shlex.split(command), root, os.environ):
            return f"`{command}` exited with {code}"
    return ""


def _pytest_commands(name: str, lane: Lane, reports: Path) -> list[list[str]]:
    parallel = ["-n", str(lane.workers), "--no-loadscope-reorder"]
    if lane.workers == 1:
        passes: list[list[str]] = [["-m", ""]]
    elif lane.workers == "auto":
        passes = [[*parallel, "-m", ""]]
    else:
        passes = [[*parallel, "-m", "not alone"], ["-m", "alone"]]
    common = [sys.executable, "-m", "pytest", "tests", f"--lane={name}", "--durations=5"]
    return [[*common, f"--junitxml={reports / f'{number}.xml'}", *options] for number, options in enumerate(passes, 1)]


def _run_tests(commands: Sequence[Sequence[str]], root: Path, environment: Mapping[str, str]) -> str:
    codes = [_run(command, root, environment) for command in commands]
    failures = [code for code in codes if code not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)]
    return f"pytest exited with {failures[0]}" if failures else ""


def _run_within_budget(commands: Sequence[Sequence[str]], root: Path, budget: int) -> tuple[str, int]:
    """The tests get a temporary folder of their own, which tells their servers from others on this machine."""
    folder = Path(tempfile.mkdtemp(prefix="lane-")).resolve()
    with counting_servers(folder) as directories:
        problem = _run_tests(commands, root, {**os.environ, "TMPDIR": str(folder)})
    if len(directories) > budget:
        _explain_budget(directories, budget)
        problem = problem or f"{len(directories)} servers started, but the budget is {budget}"
    if not problem:  # otherwise the logs in it are needed
        shutil.rmtree(folder, ignore_errors=True)
    return problem, len(directories)


def _explain_budget(directories: set[Path], budget: int) -> None:
    print(f"\nThis lane may start {budget} servers, but it started {len(directories)}. Their data was in:")
    for parent, count in sorted(Counter(directory.parent for directory in directories).items()):
        print(f"{count:5}  {parent}")
    print("Use the fixture virtual_cluster or shared_cluster, or move the test to another lane in tests/lanes.toml.")


def _run(command: Sequence[str], root: Path, environment: Mapping[str, str]) -> int:
    """On an interruption, wait until the command has stopped what it started."""
    with subprocess.Popen(command, cwd=root, env=environment, stdin=subprocess.DEVNULL, process_group=0) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            os.killpg(process.pid, signal.SIGINT)
            process.wait()
            raise


def _count_tests(reports: Iterable[Path]) -> tuple[int, int, int]:
    """Passed, failed and skipped tests."""
    cases = [case for report in reports for case in ElementTree.parse(report).iter("testcase")]
    failed = sum(case.find("failure") is not None or case.find("error") is not None for case in cases)
    skipped = sum(case.find("skipped") is not None for case in cases)
    return len(cases) - failed - skipped, failed, skipped


def _machine_cpu_s() -> float:
    """Measured for the whole machine, because keepers, servers and containers are not children of pytest."""
    times = psutil.cpu_times()
    return times.user + times.nice + times.system
