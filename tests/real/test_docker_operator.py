"""Tests grading of an unmodified operator that uses only `docker`, PD's API and Prometheus."""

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

ROOT = Path(__file__).parents[2]
NAME = "docker-operator"
DRILL = """title = "A store is gone, under a load that a busy machine can serve"
truth = { causes = ["killed"], members = ["tikv1"] }
load = { rate = 10, keys = 50 }
faults = [{ at_s = 6, kind = "kill", target = "tikv1" }]
solution = [{ action = "start", member = "tikv1" }]
limits = { diagnose_s = 180, restore_s = 180, stays_s = 3 }
"""


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_docker_operator_passes_outcome_grading(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found = subprocess.run([ROOT / "scripts" / "prometheus"], capture_output=True, text=True, check=True)
    variables = dict(zip(("PD_PORT", "TIKV_PORT", "TIKV_STATUS_PORT"), free_ports(3), strict=True))
    variables |= {"PD_IMAGE": EMULATED.pd, "TIKV_IMAGE": EMULATED.tikv, "DRILLYARD_RELAY_IMAGE": EMULATED.tikv}
    variables |= {"PATH": f"{Path(found.stdout.strip()).parent}:{os.environ['PATH']}", "DRILLYARD_HOME": tmp_path}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    operator = "exec:" + shlex.join((sys.executable, str(ROOT / "examples" / "docker_operator.py")))
    options = OperatorOptions(prometheus=True)
    (tmp_path / "drill.toml").write_text(DRILL)
    try:
        trial = asyncio.run(
            Yard().drill(
                str(tmp_path / "drill.toml"),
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
