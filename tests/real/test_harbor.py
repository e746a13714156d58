"""Runs the rendered tasks in Harbor. Its oracle agent must score 1 and its no-op agent 0."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from compose_subject import docker, objects_of, remove_project

from drillyard.access import OperationContext
from drillyard.clients.http import HttpClient
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.rulesets.incident import solution_requests
from drillyard.drills.run import TrialRequest, grade_tape, run_drill
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.integrations.metrics import trial_metrics
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.transports import http_api
from drillyard.runtimes.contract import UpRequest
from tests.support.drill_folders import TEMPLATE, write_folder

pytestmark = pytest.mark.timeout(1800)

ROOT = Path(__file__).parents[2]
DRILL, AGENT_IMAGE = "port-taken", "drillyard/base:local"
# An offline replacement for `python:3.12-slim`, whose pip installs from local wheels.
BASE = f"""FROM {AGENT_IMAGE}
COPY wheels /wheels
RUN python3 -m zipfile -e /wheels/pip-*.whl /usr/local/lib/python3.11/dist-packages
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
"""
QUIET = {"HARBOR_TELEMETRY": "0", "LITELLM_LOCAL_MODEL_COST_MAP": "True"}


def run(folder: Path, *command: str | Path) -> str:
    variables = os.environ | QUIET | {"PYTHONPATH": "", "DRILLYARD_HOME": str(folder / "home")}
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def programs() -> Path:
    return Path(run(ROOT, ROOT / "scripts" / "harness", "harbor")) / "bin"


@pytest.fixture(scope="module")
def tasks(programs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Render the Harbor tasks, build their image from the generated Dockerfile, and yield the task directory."""
    folder, tag = tmp_path_factory.mktemp("harbor"), secrets.token_hex(4)
    base, image = f"drillyard/harbor-base:{tag}", f"drillyard/harbor:{tag}"
    write_folder(folder / "incidents", {DRILL: TEMPLATE})
    run(
        folder,
        programs / "drillyard",
        "render",
        "harbor",
        DRILL,
        "shift-1",
        "episode-1",
        f"incidents/{DRILL}.toml",
        "--image",
        image,
        "--agent-image",
        AGENT_IMAGE,
    )
    (folder / "base").mkdir()
    (folder / "base" / "Dockerfile").write_text(BASE)
    machine = {"amd64": "x86_64", "arm64": "aarch64"}[docker("version", "--format", "{{.Server.Arch}}")]
    platforms = [f"--platform=manylinux{version}_{machine}" for version in ("2014", "_2_28")]
    wheels = "--dest=base/wheels", "--only-binary=:all:", "--python-version=3.11", *platforms
    run(folder, sys.executable, "-m", "pip", "download", *wheels, "pip", "-r", "harbor/image/requirements.txt")
    try:
        build = "docker", "build", "--force-rm", "--network=none"
        run(folder, *build, "--tag", base, "base")
        run(folder, *build, "--tag", image, "--build-arg", f"BASE={base}", "harbor/image")
        yield folder / "harbor" / "tasks"
    finally:
        docker("image", "rm", image, base, check=False)


@pytest.mark.parametrize(
    ("suite", "agent"),
    [("oncall", "oracle"), ("oncall", "nop"), ("shifts", "oracle"), ("episodes", "oracle"), ("custom", "oracle")],
)
def test_the_reward_is_the_grade(programs: Path, tasks: Path, tmp_path: Path, suite: str, agent: str) -> None:
    (task,) = tasks.glob(f"{suite}-*")
    job = tmp_path / "jobs" / "job"
    try:
        options = "--job-name", job.name, "--timeout-multiplier", "3", "--yes", "--quiet"
        run(tmp_path, programs / "harbor", "run", "-p", task, "-a", agent, *options)
    finally:
        names = [path.name.lower() for path in job.glob(f"{suite}-*")]
        projects = [name + end for name in names for end in ("__env", "__verifier__trial")]
        left = [one for project in projects for one in objects_of(project)]
        for project in projects:
            remove_project(project)

    (trial,) = job.glob(f"{suite}-*")
    result = json.loads((trial / "result.json").read_text())
    assert result["exception_info"] is None, result["exception_info"]
    rewards = result["verifier_result"]["rewards"]
    graded = grade_tape(trial / "artifacts" / "trial" / "tape.jsonl")
    assert graded.grade.result is (GradeResult.PASSED if agent == "oracle" else GradeResult.FAILED), (
        graded.grade.reasons
    )
    reward = graded.grade.score if suite in catalogue.GENERATED_SUITES else int(agent == "oracle")
    assert rewards == {"reward": reward, **trial_metrics(graded.grade)}
    assert bool(graded.trial.suite) == (suite != "custom")
    assert "another container" in graded.trial.separation
    assert left == []


IN_CI = "shrink-too-far"  # this drill covers declining a request; the test needs no containers


@pytest.mark.parametrize(
    "name", [name if name == IN_CI else pytest.param(name, marks=pytest.mark.long) for name in catalogue.names()]
)
def test_the_requests_of_the_oracle_pass(name: str, tmp_path: Path) -> None:
    seed, tapes, statuses = catalogue.seed_in_suite(name, 1), list[LiveTape](), set[int]()

    async def operate(session: OperatorSession) -> None:
        async with http_api.serve_session(session) as address:
            url = urlsplit(address)
            client = HttpClient(url.netloc)
            try:
                for path, body in solution_requests.generate_solution_requests(catalogue.load(name, seed), tapes[0]):
                    statuses.add((await client.send("POST", url.path + path, body, timeout_s=1200)).status)
                    if 410 in statuses:
                        break
            finally:
                client.close()

    operator = Operator("oracle", operate, connects_within_s=600, is_client=True)
    order = TrialRequest(name, operator, seed, UpRequest(runtime="virtual"))
    trial = asyncio.run(run_drill(OperationContext.for_home(tmp_path), order, on_tape=tapes.append))

    assert trial.grade.result is GradeResult.PASSED, trial.grade.reasons
    assert statuses <= {200, 410}
