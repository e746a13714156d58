"""Test the pytest plugin from a user's suite: each test gets a clean cluster, and failures get a cluster report."""

from __future__ import annotations

import subprocess
import sys
import xml.etree.ElementTree as ElementTree
from pathlib import Path

import pytest
from users_suite import Suite


def test_every_test_gets_a_clean_cluster(suite: Suite) -> None:
    suite.write("pytest.ini", "[pytest]\n")
    suite.write(
        "test_life.py",
        """
names = []

def test_breaks_it(tikv_cluster):
    with client(tikv_cluster) as kv:
        kv.put(b"k", b"v")
        kv.put(b"\\xff" * 8, b"v")
    assert tikv_cluster.leader_of(b"k") in ("tikv0", "tikv1", "tikv2")
    tikv_cluster.kill("tikv1")
    tikv_cluster.stop("pd2")
    tikv_cluster.pause("tikv2")
    names.append(tikv_cluster.name)

def test_finds_it_as_new(tikv_cluster):
    assert [row.state for row in tikv_cluster.status().members] == ["running"] * 6
    assert tikv_cluster.report.is_ready
    with client(tikv_cluster) as kv:
        assert list(kv.scan(b"", b"", limit=10)) == []
    names.append(tikv_cluster.name)

def test_is_given_a_client(tikv_client, tikv_cluster):
    tikv_client.put(b"k", b"v")
    with client(tikv_cluster) as kv:
        assert kv.get(b"k") == b"v"

def test_has_one_of_its_own(fresh_tikv_cluster, tikv_cluster):
    with client(fresh_tikv_cluster) as mine, client(tikv_cluster) as shared:
        mine.put(b"k", b"mine")
        assert shared.get(b"k") is None
    assert tikv_cluster.name == names[0] == names[1] != fresh_tikv_cluster.name

@pytest.mark.anyio
async def test_calls_from_a_running_loop(tikv_cluster):
    import asyncio
    tikv_cluster.kill("tikv0")
    assert (await asyncio.to_thread(tikv_cluster.start, "tikv0")).state == "running"
    assert (await asyncio.to_thread(tikv_cluster.verify, 60)).is_ready

@pytest.fixture
def anyio_backend():
    return "asyncio"
""",
    )
    ran = suite.run()
    assert ran.code == 0, ran.out
    assert "= drillyard =" not in ran.out, "the plugin should report no problems"
    assert suite.deployments() == {}


def test_failure_report_includes_cluster_state_and_evidence(suite: Suite) -> None:
    suite.write(
        "test_failures.py",
        """
def test_call(tikv_cluster):
    tikv_cluster.kill("tikv0")
    assert False, "in the test"

def test_that_passes(tikv_cluster):
    assert tikv_cluster.report.is_ready

@pytest.mark.xfail
def test_that_is_known_to_fail(tikv_cluster):
    assert False

@pytest.fixture
def broken(tikv_cluster):
    yield
    raise RuntimeError("in the teardown")

def test_teardown(broken):
    pass

def test_both(fresh_tikv_cluster, tikv_cluster):
    fresh_tikv_cluster.pause("pd0")
    assert False, "with two clusters"

def test_without_a_cluster():
    assert False, "with none"
""",
    )
    ran = suite.run("--junitxml=report.xml")
    assert ran.code == 1
    bundle = ran.evidence("test_failures.py::test_call: test-failed; evidence: ")
    assert "Welcome to TiKV" in (bundle / "logs" / "tikv0.log").read_text()
    assert '"signal_name": "SIGKILL"' in (bundle / "members.json").read_text()
    call = ran.out.partition("_ test_call _")[2].partition("\n____")[0]
    for words in (f"report: {bundle}", "Members running: 1 of 2\ntikv0: stopped (SIGKILL, requested)"):
        assert words in call, call
    assert len(call.splitlines()) < 25
    assert "[INFO]" not in call
    ran.evidence("test_failures.py::test_teardown: test-failed; evidence: ")
    both = [line for line in ran.out.splitlines() if line.startswith("test_failures.py::test_both: test-failed")]
    assert len({Path(line.rpartition(": ")[2]).parents[1] for line in both}) == 2
    assert "paused" in ran.out.partition("_ test_both _")[2]
    assert ran.out.count("drillyard: cluster ") == 4
    assert suite.leftovers() == {"evidence"}, "only the evidence should remain"
    properties = ElementTree.parse(suite.directory / "report.xml").findall(".//testcase[@name='test_call']//property")
    assert [(one.get("name"), one.get("value")) for one in properties] == [("drillyard_evidence", str(bundle))]


def test_xdist_workers_get_separate_clusters(suite: Suite) -> None:
    suite.write(
        "test_workers.py",
        """
@pytest.mark.parametrize("mine, other", [("a", "b"), ("b", "a")])
def test_side_by_side(tikv_cluster, mine, other):
    draft = pathlib.Path(mine + ".new")
    draft.write_text(tikv_cluster.name + " " + tikv_cluster.pd_endpoints[0])
    draft.rename(mine)
    deadline = time.monotonic() + 90
    while not pathlib.Path(other).exists():
        assert time.monotonic() < deadline, "the other worker has no cluster"
        time.sleep(0.02)
    with client(tikv_cluster) as kv:
        kv.put(b"who", mine.encode())
        assert kv.get(b"who") == mine.encode()
    assert False, "so that it is told"
""",
    )
    ran = suite.run("-n", "2")
    assert ran.code == 1, ran.out
    seen = [(suite.directory / name).read_text().split() for name in ("a", "b")]
    assert sorted(name.rpartition("-")[0] for name, _ in seen) == ["pytest-gw0", "pytest-gw1"]
    assert seen[0][1] != seen[1][1]
    for name, _ in seen:
        assert f"drillyard: cluster {name}" in ran.out, "report sections should be forwarded from xdist workers"
    for case in ("a-b", "b-a"):
        ran.evidence(f"test_workers.py::test_side_by_side[{case}]: test-failed; evidence: ")
    assert suite.leftovers() == {"evidence"}


def test_startup_failure_is_reported_without_a_traceback(suite: Suite) -> None:
    broken = suite.write("tikv-server", "#!/bin/sh\necho 'no such flag' >&2\nexit 7\n")
    broken.chmod(0o755)
    suite.write("pytest.ini", "[pytest]\ndrillyard_pd = 1\ndrillyard_tikv = 1\ndrillyard_tikv_binary = ./tikv-server\n")
    suite.write("test_start.py", "def test_never_runs(tikv_cluster):\n    raise AssertionError('it ran')\n")
    ran = suite.run()
    assert ran.code == 1, ran.out
    assert "Traceback" not in ran.out.partition("ERROR at setup")[2].partition("drillyard: cluster")[0]
    assert "it ran" not in ran.out
    told = ran.line("could not start a cluster for test_start.py::test_never_runs: ")
    assert "is not healthy: " in told
    for words in ("did not pass: ", "tikv0: exited", "drillyard: last log lines of tikv0", "\nno such flag"):
        assert words in ran.out, ran.out
    ran.evidence("test_start.py::test_never_runs: test-failed; evidence: ")
    assert suite.leftovers() == {"evidence"}


def test_a_cluster_that_cannot_be_reset_is_replaced(suite: Suite) -> None:
    """The shared cluster is replaced whenever a test leaves it in a state that a reset cannot repair.

    The first cluster has a member that cannot restart, and the second is deleted by its test. In the third, a member
    crashes. That cluster is reported but reused, until a test changes its size.
    """
    script = f"""#!/bin/sh
case "$*" in *"$(cat {suite.directory}/broken)"*) exit 3 ;; esac
exec {sys.executable} -P -m drillyard.emulator.tikv.server "$@"
"""
    suite.write("tikv-server", script).chmod(0o755)
    suite.write("broken", "none of this name")
    suite.write("pytest.ini", "[pytest]\ndrillyard_pd = 1\ndrillyard_tikv = 1\ndrillyard_tikv_binary = ./tikv-server\n")
    suite.write(
        "test_replaced.py",
        """
names = []

@pytest.fixture(autouse=True)
def another(tikv_cluster):
    names.append(tikv_cluster.name)

def test_breaks_it(tikv_cluster):
    tikv_cluster.stop("tikv0")
    pathlib.Path("broken").write_text(tikv_cluster.name)

def test_takes_it_down(tikv_cluster):
    tikv_cluster.down(delete_data=True)

def test_crashes_a_member(tikv_cluster):
    os.kill(next(row.pid for row in tikv_cluster.status().members if row.name == "tikv0"), signal.SIGKILL)

def test_scales_it(tikv_cluster):
    assert tikv_cluster.verify().is_ready
    assert tikv_cluster.scale(tikv=2).is_ready

def test_has_its_old_size(tikv_cluster):
    assert [row.name for row in tikv_cluster.status().members] == ["pd0", "tikv0"]
    assert names[0] != names[1] != names[2] == names[3] != names[4]
""",
    )
    ran = suite.run()
    assert ran.code == 0, ran.out
    replaced = "could not be reset before test_replaced.py::{} and is replaced by a new cluster: "
    assert "is not healthy: " in ran.line(replaced.format("test_takes_it_down"))
    ran.evidence(replaced.format("test_takes_it_down"))
    assert "there is no cluster" in ran.line(replaced.format("test_crashes_a_member"))
    ran.evidence("a member exited unexpectedly before test_replaced.py::test_scales_it; evidence: ")


def test_options_by_file_by_command_line_and_by_fixture(suite: Suite) -> None:
    suite.write(
        "test_a_asked.py",
        """
def test_members(tikv_cluster):
    assert sorted(row.name for row in tikv_cluster.status().members) == ["pd0", "tikv0", "tikv1"]
""",
    )
    suite.write(
        "test_b_overridden.py",
        """
@pytest.fixture(scope="session")
def tikv_cluster_options(tikv_cluster_options):
    return {**tikv_cluster_options, "tikv": 1, "timeout_s": 90}

def test_members(tikv_cluster):
    assert [row.name for row in tikv_cluster.status().members] == ["pd0", "tikv0"]
""",
    )
    suite.write(
        "test_c_wrong.py",
        """
@pytest.fixture(scope="session")
def tikv_cluster_options():
    return {"stores": 3}

def test_never_runs(tikv_cluster):
    pass
""",
    )
    ran = suite.run("--drillyard-tikv=2", "--drillyard-keep")
    assert ran.code == 1
    assert "2 passed, 1 error" in ran.out
    assert "tikv_cluster_options: unknown option 'stores'; valid options: pd, tikv, profile" in ran.out
    assert "Traceback" not in ran.out
    kept = [line for line in ran.out.splitlines() if " is kept: `drillyard status --name pytest-" in line]
    assert len(kept) == 2
    assert sorted(line.split()[0] for line in kept) == sorted(suite.deployments())


@pytest.mark.parametrize(
    ("options", "told"),
    [
        (["--drillyard-pd", "many"], "argument --drillyard-pd: invalid int value: 'many'"),
        (["-o", "drillyard_timeout=soon"], "drillyard_timeout: 'soon' is not a duration"),
    ],
    ids=["command line", "file"],
)
def test_invalid_option_value_is_a_usage_error(suite: Suite, options: list[str], told: str) -> None:
    ran = suite.run(*options)
    assert ran.code == pytest.ExitCode.USAGE_ERROR
    assert told in ran.out


def test_invalid_topology_gives_a_readable_error(suite: Suite) -> None:
    suite.write("test_refused.py", "def test_never_runs(fresh_tikv_cluster):\n    pass\n")
    ran = suite.run("--drillyard-tikv=0", "--drillyard-profile=fast")
    assert ran.code == 1
    assert (
        "could not start a cluster for test_refused.py::test_never_runs: "
        "tikv: 0 TiKV members; give a number from 1 to 50" in ran.out
    )
    assert suite.deployments() == {}


def test_plugin_import_loads_few_modules() -> None:
    program = """
import sys, pytest
before = set(sys.modules)
import drillyard.integrations.pytest_plugin
print(sorted(set(sys.modules) - before))
"""
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert (
        loaded == "['drillyard', 'drillyard.inputs', 'drillyard.inputs.cluster_options', "
        "'drillyard.integrations', 'drillyard.integrations.pytest_plugin']\n"
    )
