"""Tests that every test belongs to a lane, and that the lane runner reports, resumes and limits server counts."""

import os
import re
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import psutil
import pytest

from tests.support.waiting import until
from tools.lanes.servers import data_directory
from tools.lanes.table import ROOT, lane_of, read_lanes

TESTS = ROOT / "tests"
LANES = read_lanes()
ENTRIES = [entry for lane in LANES.values() for entry in lane.tests]


def test_every_test_file_belongs_to_a_lane():
    files = [path.relative_to(TESTS).as_posix() for name in ("test_*.py", "*_test.py") for path in TESTS.rglob(name)]
    assert len(files) > 300
    assert [file for file in files if lane_of(file, LANES) is None] == [], "add these to tests/lanes.toml"


def test_every_entry_exists_and_is_in_one_lane():
    assert [entry for entry in ENTRIES if not (TESTS / entry.partition("::")[0]).exists()] == []
    assert [entry for entry, count in Counter(ENTRIES).items() if count > 1] == []


def test_ci_runs_gate_lanes_with_one_cluster_at_a_time():
    gate = {name: lane for name, lane in LANES.items() if lane.run_by == "gate"}
    essential = re.search(r"'' *\) lanes (.*) ;;", (ROOT / "yard").read_text())[1].split()
    others = re.search(r"^\./yard test\n\./yard lanes (.*)$", (ROOT / ".ci" / "run").read_text(), re.M)[1].split()
    assert [*essential, *others] == list(gate)
    for name, lane in gate.items():
        assert lane.max_servers is not None, name
        assert lane.workers == 1 or lane.max_servers == 0, name


def test_the_nightly_workflow_runs_every_other_lane():
    workflow = (ROOT / ".github" / "workflows" / "ci.yml").read_text()
    listed = re.search(r"lane: \[(.*)\]", workflow)[1].split(", ")
    assert listed == [name for name, lane in LANES.items() if lane.run_by == "full"]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/bin/pd-server-81 --data-dir=/a", Path("/a")),
        ("python -m drillyard.emulator.tikv.server --data-dir /b --x", Path("/b")),
        ("python standin.py --data-dir /c", None),
        ("tikv-server --version", None),
    ],
)
def test_a_server_is_known_by_its_data_directory(command, expected):
    assert data_directory(command.split()) == expected


class Project:
    """A temporary repository with its own tests and lanes. Each of its tests logs that it ran."""

    def __init__(self, root):
        self.root = root
        (root / "tests").mkdir()
        subprocess.run(["git", "init", "-q", root], check=True)
        (root / ".gitignore").write_text(".cache\n.pytest_cache\n__pycache__\n")
        (root / "pytest.ini").write_text("[pytest]\naddopts = -p tests.support.lane_option\nmarkers = long\n")

    def test(self, name, body="pass", marker=""):
        with (self.root / "tests" / "test_all.py").open("a") as file:
            file.write(f"import os, pytest, subprocess, sys, time\n{marker}\ndef test_{name}(tmp_path):\n")
            file.write(f"    with open('.cache/ran', 'a') as ran: print({name!r}, file=ran)\n    {body}\n")

    def lane(self, name, *tests, more=""):
        with (self.root / "tests" / "lanes.toml").open("a") as file:
            file.write(f"[{name}]\nabout = ''\nrun_by = 'full'\nworkers = 1\ntests = {list(tests)}\n{more}\n")

    def start(self, *arguments):
        code = "import sys, pathlib, tools.lanes.__main__ as m; sys.exit(m.main(sys.argv[1:], pathlib.Path.cwd()))"
        variables = {
            "PYTHONPATH": str(ROOT),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "TMPDIR": str(self.root / ".cache"),
        }
        command = [sys.executable, "-c", code, *arguments]
        return subprocess.Popen(command, cwd=self.root, env=os.environ | variables, stdout=subprocess.PIPE, text=True)

    def run(self, *arguments):
        process = self.start(*arguments)
        self.output = process.communicate()[0]
        return process.returncode

    def row(self, lane):
        return re.search(rf"^{lane} +(.*)$", self.output, re.M)[1].split()

    @property
    def ran(self):
        return (self.root / ".cache" / "ran").read_text().split()


@pytest.fixture
def project(tmp_path):
    (tmp_path / ".cache").mkdir()
    (tmp_path / ".cache" / "ran").touch()
    return Project(tmp_path)


def test_each_test_runs_once_and_a_failure_does_not_stop_the_other_lanes(project):
    project.test("bad", "assert False")
    project.test("good")
    project.test("soak", marker="@pytest.mark.long")
    project.lane("first", "test_all.py::test_bad")
    project.lane("second", "test_all.py")
    assert project.run() == 1
    assert project.ran == ["bad", "good"]
    assert project.row("first")[:3] == ["0", "1", "0"]
    assert (project.row("second")[:3], project.row("second")[-1]) == (["1", "0", "0"], "passed")


def test_an_interrupted_run_resumes_but_only_on_the_same_code(project):
    project.test("quick")
    project.test("slow", "while not os.path.exists('.cache/go'): time.sleep(0.02)")
    project.lane("first", "test_all.py::test_quick")
    project.lane("second", "test_all.py::test_slow")
    with project.start() as process:
        until(lambda: "slow" in project.ran, timeout_s=120)
        children = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(signal.SIGTERM)
        assert re.search(r"^second +not finished$", process.communicate()[0], re.M)
    assert process.returncode == 130
    assert not any(child.is_running() for child in children)

    (project.root / ".cache" / "go").touch()
    assert project.run() == 0
    assert project.ran == ["quick", "slow", "slow"]
    (project.root / "changed.py").touch()
    assert project.run() == 0
    assert project.run("first") == 0
    assert project.ran[3:] == ["quick", "slow", "quick"]


def test_a_lane_fails_above_its_budget_of_servers(project):
    server = "[sys.executable, '-c', 'import time; time.sleep(2)', 'pd-server', f'--data-dir={tmp_path}/{name}']"
    project.test("servers", f"[one.wait() for one in [subprocess.Popen({server}) for name in 'abb']]")
    project.lane("small", "test_all.py", more="max_servers = 1")
    assert project.run() == 1
    assert "FAILED: 2 servers started, but the budget is 1" in project.output
    assert "test_servers" in project.output


@pytest.mark.parametrize(
    ("tests", "more", "problem"),
    [
        (["test_all.py", "test_all.py::test_renamed"], "", "pytest exited with 4"),
        ([], "", "no test ran"),
        (["test_all.py"], "prepare = ['false']", "`false` exited with 1"),
    ],
)
def test_a_lane_that_cannot_run_fails(project, tests, more, problem):
    project.test("good")
    project.lane("broken", *tests, more=more)
    assert project.run() == 1
    assert f"FAILED: {problem}" in project.output
    assert project.ran == []
