"""Follows runbook pages during their drills. Each command must print what the page says, and the trial must pass."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from drillyard.drills import catalogue
from drillyard.runtimes.contract import UpRequest
from tests.real.real_pd import BUILT
from tools.real_servers import plan
from tools.real_servers.records import SUITE, Play
from tools.real_servers.trials import run_trial
from tools.runbook.follow import PROGRAMS
from tools.runbook.steps import read_steps

pytestmark = pytest.mark.timeout(1800)
DRILLS = catalogue.names(SUITE)
ON_REAL_SERVERS = [name for name in DRILLS if plan.accepts(name, plan.REAL_SERVERS)]
EMULATED_ONLY = [pytest.param(name, marks=pytest.mark.long) for name in DRILLS if name not in ON_REAL_SERVERS]


@pytest.fixture(autouse=True)
def programs_on_path(monkeypatch):
    prometheus = subprocess.check_output([Path(__file__).parents[2] / "scripts" / "prometheus"], text=True).strip()
    monkeypatch.setenv("PATH", os.pathsep.join([os.environ["PATH"], str(BUILT), str(Path(prometheus).parent)]))


def follow_page(drill, cluster, folder):
    commands = " ".join(step.text for step in read_steps(drill) if step.is_run)
    if missing := [program for program in PROGRAMS if program in commands and not shutil.which(program)]:
        pytest.skip(f"needs {', '.join(missing)} on the PATH")
    return run_trial(drill, Play.RUNBOOK, cluster, "", folder)


def test_every_query_is_valid_promql(tmp_path):
    queries = [step.text for drill in DRILLS for step in read_steps(drill) if step.language == "promql"]
    rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "rules").write_text(json.dumps({"groups": [{"name": "runbook", "rules": rules}]}))
    assert f"{len(rules)} rules found" in subprocess.check_output(
        ["promtool", "check", "rules", tmp_path / "rules"], text=True
    )


@pytest.mark.parametrize("drill", ["host-dead", *EMULATED_ONLY])
def test_a_page_works_on_emulated_servers(drill, tmp_path):
    record = follow_page(drill, UpRequest(runtime="local"), tmp_path)
    assert record.is_as_expected, record.reasons


@pytest.mark.long
@pytest.mark.parametrize("drill", ON_REAL_SERVERS)
def test_a_page_works_on_real_servers(drill, real_tikv, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(real_tikv.parent), prepend=os.pathsep)
    if not (pd := shutil.which("pd-server")):
        pytest.skip("needs the pd-server of the same release beside tikv-server")
    record = follow_page(drill, UpRequest(runtime="local", pd_binary=pd, tikv_binary=str(real_tikv)), tmp_path)
    assert record.is_as_expected, record.reasons
