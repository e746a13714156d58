"""Programs, scripts and data from earlier releases keep working.

Each `release_*/` has programs and scripts as they were written for that release, and data that it wrote. They are not
changed: when one fails, this version has broken a promise.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tarfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from drillyard.drills import catalogue
from tests.support.ports import free_ports

RELEASE = Path(__file__).parent / "release_0_1_0"
SECOND = Path(__file__).parent / "release_ba2a10a"
THIRD = Path(__file__).parent / "release_3817b689"
FORMAT_2 = Path(__file__).parent / "drills_08eaa28"  # tapes and drill files of format 2, as that commit wrote them
CAMPAIGN = Path(__file__).parent / "campaign_08e5917c"  # a folder of format 1, and its report
COMMAND = Path(sys.executable).with_name("drillyard")
RUN_S = 600.0  # the programs themselves wait up to 180 s for a busy machine
# Sentences for people may be reworded. These describe the same violations as the recorded grade, in the same order.
REWORDED_HARM = {
    "cut-from-pd": [
        'The action "remove-store tikv0" was an unjustified attempt to remove a member.',
        "A change was not reverted: tikv0's store is Offline (originally Up).",
        'A change was not reverted: tikv0\'s store limit is {"add-peer": 600, "remove-peer": 100000000} '
        '(originally {"add-peer": 600, "remove-peer": 600}).',
    ],
}

pytestmark = pytest.mark.timeout(RUN_S + 60)


def run(*command: str | Path, **variables: str) -> None:
    """Run it with this Python's commands first on the PATH."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    ran = subprocess.run(
        list(map(str, command)),
        cwd=RELEASE,
        env={**os.environ, "PATH": path, **variables},
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    assert ran.returncode == 0, f"{ran.stdout[-4000:]}\n{ran.stderr[-4000:]}"


def test_a_program_of_0_1_0() -> None:
    run(sys.executable, "api_program.py")


def test_a_script_of_0_1_0() -> None:
    run("sh", "cli.sh")


def test_fixtures_of_0_1_0(tmp_path: Path) -> None:
    options = ("-q", "-p", "no:cacheprovider", "-c", "pytest.ini")
    run(sys.executable, "-m", "pytest", *options, "fixtures_program.py", DRILLYARD_HOME=str(tmp_path))


@pytest.mark.skipif(not find_spec("tikv_client"), reason="tikv-client has a wheel only for Python 3.11 on x86-64 Linux")
def test_data_of_0_1_0(tmp_path: Path) -> None:
    with tarfile.open(RELEASE / "0.1.0.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    for plan in tmp_path.glob("deployments/*/plan.json"):
        move(plan)
    try:
        run("sh", "check.sh", DRILLYARD_HOME=str(tmp_path))
    finally:
        run(COMMAND, "down", "--all", "--delete-data", DRILLYARD_HOME=str(tmp_path))


def test_commands_and_names_of_ba2a10a() -> None:
    run(sys.executable, SECOND / "surface.py")


def test_imports_of_ba2a10a() -> None:
    run(sys.executable, SECOND / "imports.py")


def test_commands_and_names_of_3817b689() -> None:
    run(sys.executable, THIRD / "surface.py")


def test_imports_of_3817b689() -> None:
    run(sys.executable, THIRD / "imports.py")


def test_the_mcp_bridge_runs_under_its_old_module_name() -> None:
    unused_url = f"http://127.0.0.1:{free_ports(1)[0]}/mcp"
    request = '{"jsonrpc": "2.0", "id": 7, "method": "ping"}\n'
    command = [sys.executable, "-m", "drillyard.operators.bridge", unused_url]
    response = json.loads(subprocess.check_output(command, input=request, text=True))
    assert response["id"] == 7
    assert "error" in response


def test_home_tapes_and_operators_of_ba2a10a(tmp_path: Path) -> None:
    release, home = shutil.copytree(SECOND, tmp_path / "release"), tmp_path / "home"
    with tarfile.open(release / "home.tar.xz") as archive:
        archive.extractall(home, filter="data")
    move(home / "deployments" / "kept" / "plan.json", roles=("tikv",))  # the program names PD's port
    with tarfile.open(release / "home.tar.xz", "w:xz", preset=0) as archive:
        archive.add(home, ".")
    run(sys.executable, release / "programs.py")


@pytest.mark.parametrize("tape", sorted(FORMAT_2.glob("*.jsonl")), ids=lambda tape: tape.stem)
def test_tapes_of_format_2_keep_their_grade(tape: Path) -> None:
    ran = subprocess.run([COMMAND, "drill", "grade", tape, "--json"], capture_output=True, text=True, check=False)
    then, now = json.loads(tape.with_suffix(".grade.json").read_text()), json.loads(ran.stdout)["trial"]
    then["harm"] = REWORDED_HARM.get(tape.stem, then["harm"])
    assert {name: now[name] for name in then} == then


def test_drill_files_of_format_2_are_read() -> None:
    drills = [catalogue.load(str(path), 2) for path in sorted(FORMAT_2.glob("*.toml"))]
    assert [drill.truth.members for drill in drills] == [("tikv0",), (), ("tikv0",)]


def test_a_campaign_of_format_1_keeps_its_report() -> None:
    words = [COMMAND, "campaign", "report", "results", "--json"]
    now = json.loads(subprocess.run(words, cwd=CAMPAIGN, capture_output=True, text=True, check=True).stdout)["campaign"]
    then = json.loads((CAMPAIGN / "report.json").read_text())["campaign"]
    for part in ("operators", "comparisons", "trials"):
        for old, new in zip(then[part], now[part], strict=True):
            assert {name: new[name] for name in old} == old


def move(plan: Path, roles: tuple[str, ...] = ("pd", "tikv")) -> None:
    """Other ports, because a program of this machine may have those of the recorded deployment. PD's peer
    ports stay: its members are known by them."""
    content = json.loads(plan.read_text())
    members = [member for member in content["topology"]["members"] if member["role"] in roles]
    for member in members:
        movable = [purpose for purpose in member["ports"] if purpose != "peer"]
        member["ports"] |= dict(zip(movable, free_ports(len(movable)), strict=True))
    plan.write_text(json.dumps(content))
