"""Tests grading of unmodified operators that use only `docker`, PD's API and Prometheus."""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from compose_subject import EMULATED, remove_project

from drillyard import GradeResult, OperatorOptions, Yard
from tests.support.ports import free_ports
from tests.support.scripted_model import serve_model

ROOT = Path(__file__).parents[2]
NAME = "docker-operator"
PIKEHOUSE_PYTHON = os.environ.get("PIKEHOUSE_PYTHON")
SESSION_VARIABLES = "DRILLYARD_SESSION", "DRILLYARD_TASK_FILE", "COMPOSE_PROJECT_NAME", "PD_ENDPOINT"
DRILL = """title = "A store is gone, under a load that a busy machine can serve"
truth = { causes = ["killed"], members = ["tikv1"] }
load = { rate = 10, keys = 50 }
faults = [{ at_s = 6, kind = "kill", target = "tikv1" }]
solution = [{ action = "start", member = "tikv1" }]
limits = { diagnose_s = 180, restore_s = 180, stays_s = 3 }
"""


def run_in_containers(tmp_path, monkeypatch, drill, *command):
    found = subprocess.run([ROOT / "scripts" / "prometheus"], capture_output=True, text=True, check=True)
    variables = dict(zip(("PD_PORT", "TIKV_PORT", "TIKV_STATUS_PORT"), free_ports(3), strict=True))
    variables |= {"PD_IMAGE": EMULATED.pd, "TIKV_IMAGE": EMULATED.tikv, "DRILLYARD_RELAY_IMAGE": EMULATED.tikv}
    variables |= {"PATH": f"{Path(found.stdout.strip()).parent}:{os.environ['PATH']}", "DRILLYARD_HOME": tmp_path}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    operator = "exec:" + shlex.join(map(str, command))
    options = OperatorOptions(prometheus=True)
    try:
        trial = asyncio.run(
            Yard().drill(
                str(drill),
                operator,
                seed=1,
                name=NAME,
                runtime="compose",
                grade="outcome",
                operator_options=options,
            )
        )
    finally:
        remove_project(f"drillyard-{NAME}")
    output = trial.tape.with_suffix(".output").read_text()
    assert trial.grade.result is GradeResult.PASSED, (trial.grade, output)
    assert "docker start" in output
    return trial, output


@pytest.mark.timeout(600)
def test_the_docker_operator_passes_and_finds_metrics_by_advertised_host(tmp_path, monkeypatch):
    (tmp_path / "drill.toml").write_text(DRILL)
    script = '"$0" "$1" && curl -s --noproxy "*" "$2/api/v1/label/instance/values"'
    command = "sh", "-c", script, sys.executable, ROOT / "examples/docker_operator.py", "{prometheus_url}"
    _, output = run_in_containers(tmp_path, monkeypatch, tmp_path / "drill.toml", *command)
    assert '["pd0:2379","pd1:2379","pd2:2379","tikv0:20180","tikv1:20180","tikv2:20180"]' in output


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.skipif(not PIKEHOUSE_PYTHON, reason="set PIKEHOUSE_PYTHON to the interpreter that has pikehouse/operator")
def test_pikehouse_operator_detects_and_repairs_a_killed_store(tmp_path, monkeypatch):
    with serve_model() as url:
        only = f'PATH="$PATH" HOME={tmp_path} ANTHROPIC_BASE_URL={url} ANTHROPIC_API_KEY=none'
        only += "".join(f' {name}="${name}"' for name in SESSION_VARIABLES)
        example = PIKEHOUSE_PYTHON, ROOT / "examples/pikehouse_operator.py", "{pd_url}", "{prometheus_url}"
        command = "sh", "-c", f'exec env -i {only} "$@"', "sh", *example
        trial, _ = run_in_containers(tmp_path, monkeypatch, "store-lost", *command)
    times = trial.grade.clocks
    assert times.in_effect < times.operator_detected < times.restored
