"""Generates Harbor task files and the build context for their Docker image.

The agent's container includes no Drillyard code. The agent can see its task's name, so that name must not reveal the
drill.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Iterator, Sequence
from hashlib import sha256
from importlib.metadata import requires
from pathlib import Path

import drillyard
from drillyard.drills import catalogue
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.trial.options import TrialOptions, apply_trial_options, build_session_terms
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.integrations.harbor import container
from drillyard.integrations.harbor.drill_argument import encode_drill
from drillyard.integrations.metrics import PASS_REWARD, SCORE_REWARD
from drillyard.operators.session import OperatorSession
from drillyard.operators.toolset import Toolset

IMAGE, AGENT_IMAGE = f"drillyard:{drillyard.__version__}", "python:3.12"
ADDRESS = f"http://drillyard:{container.PORT}"
CONTAINER_COMMAND = f"python3 -P -m {container.__name__}"

_API_INTRODUCTION = (
    "The cluster runs outside this container. You can reach it only through this HTTP API, which uses JSON:"
)
_TASK_TEMPLATE = """schema_version = "1.4"
artifacts = [{{ source = "{tape}", service = "drillyard" }}]

[metadata]
drill = {drill}
seed = {seed}
suite = {suite}
drill_hash = "{hash}"

[agent]
timeout_sec = {agent_s}

[environment]
docker_image = "{agent_image}"

[verifier]
timeout_sec = 300
env = {{ {reward_variable} = "{reward}" }}

[verifier.environment]
docker_image = "{image}"

[[verifier.collect]]
service = "drillyard"
command = "{run} end"
timeout_sec = {end_s}
"""
_COMPOSE_TEMPLATE = """services:
  main:
    stop_grace_period: 1s
    depends_on:
      drillyard:
        condition: service_healthy
  drillyard:
    image: "{image}"
    init: true
    command: {command}
    healthcheck:
      test: ["CMD", "test", "-e", "{ready}"]
      interval: 1s
      retries: 600
"""
_SOLVE_SCRIPT = """#!/bin/sh
# Fetch each step of the drill's solution from Drillyard and send it to the session API.
set -eu
while next=$(curl -sSf --noproxy '*' {address}/{secret}) && [ -n "$next" ]; do
    echo "$next"
    printf %s "${{next#* }}" | curl -sS --noproxy '*' "{address}/{session}/${{next%% *}}" --data-binary @-
done
"""
_DOCKERFILE = """ARG BASE=python:3.12-slim
FROM $BASE
COPY requirements.txt /drillyard/
RUN python3 -m pip install --no-cache-dir --target /drillyard/lib -r /drillyard/requirements.txt
COPY drillyard /drillyard/lib/drillyard
ENV PYTHONPATH=/drillyard/lib
RUN python3 -m compileall -q /drillyard/lib/drillyard
COPY test.sh /tests/
"""
# Built into the image, because Harbor does not copy tests into a verifier that has its own image.
_TEST_SCRIPT = f"#!/bin/sh\nexec {CONTAINER_COMMAND} grade\n"


def task_files(
    drills: Sequence[str], rounds: range, image: str, agent_image: str, reward: str | None = None
) -> dict[str, str]:
    """Return the files for one task per drill and round, keyed by path.

    Raises Misuse for an invalid drill or image.
    """
    for name in (image, agent_image):
        if not re.fullmatch(r"\w[\w./:@-]*", name, re.ASCII):
            raise Misuse(f"{short_repr(name)} is not a valid image name", "use the form NAME:TAG")
    files: dict[str, str] = {}
    for source in map(catalogue.snapshot, drills):
        for round_ in rounds:
            seed = catalogue.seed_in_suite(source, round_)
            folder = _task_name(source, seed)
            files |= {f"{folder}/{path}": text for path, text in _render_task(source, seed, image, agent_image, reward)}
    return files


def _task_name(source: catalogue.DrillSource, seed: int) -> str:
    """Return a name that hides the drill, and differs between drills that have the same name."""
    drill = source if isinstance(source, str) else f"{source.name} {catalogue.hash_of(source)}"
    return f"{catalogue.suite_of(source) or 'custom'}-{sha256(f'{drill} {seed}'.encode()).hexdigest()[:10]}"


def _render_task(
    source: catalogue.DrillSource, seed: int, image: str, agent_image: str, reward: str | None
) -> Iterator[tuple[str, str]]:
    drill = apply_trial_options(catalogue.load(source, seed), container.HarborTrial().operator, TrialOptions())
    secret, hash_ = secrets.token_hex(16), catalogue.hash_of(source)
    rules = trial_rules_for(drill.expected)
    reward = reward or (SCORE_REWARD if rules.harness_defaults.gives_partial_credit else PASS_REWARD)
    task = build_session_terms(drill, Path(), is_virtual=True).task
    yield "instruction.md", f"{task}\n\n{_describe_api(rules.toolset)}"
    name = json.dumps(drill.name, ensure_ascii=False)  # TOML has no escapes for surrogate pairs
    about = {"drill": name, "seed": seed, "suite": json.dumps(catalogue.version_of(source)), "hash": hash_}
    places = {
        "tape": container.TAPE,
        "reward_variable": container.REWARD_VARIABLE,
        "run": CONTAINER_COMMAND,
        "agent_s": rules.harness_defaults.agent_timeout_s,
        "end_s": container.END_TIMEOUT_S,
    }
    yield "task.toml", _TASK_TEMPLATE.format(**about, **places, image=image, agent_image=agent_image, reward=reward)
    command = json.dumps([*CONTAINER_COMMAND.split(), "serve", encode_drill(source), str(seed), hash_, secret])
    yield (
        "environment/docker-compose.yaml",
        _COMPOSE_TEMPLATE.format(image=image, command=command, ready=container.READY),
    )
    yield "solution/solve.sh", _SOLVE_SCRIPT.format(address=ADDRESS, secret=secret, session=container.SESSION)


def _describe_api(toolset: Toolset[OperatorSession]) -> str:
    url = f"{ADDRESS}/{container.SESSION}"
    examples = "".join(f"    curl -s --noproxy '*' {one.format(url=url)}\n" for one in toolset.example_requests)
    routes = "".join(f"- `{route}`: {about}\n" for route, about in toolset.routes.items())
    return f"{_API_INTRODUCTION}\n\n{examples}\n{routes}"


def image_files() -> dict[str, bytes]:
    """Return the Docker build context, including a copy of the installed Drillyard package."""
    package = Path(drillyard.__file__).parent
    needed = requires("drillyard") or ()  # pip skips the extras' requirements because of their markers
    files = {"Dockerfile": _DOCKERFILE.encode(), "requirements.txt": "".join(f"{one}\n" for one in needed).encode()}
    files["test.sh"] = _TEST_SCRIPT.encode()
    for path in package.rglob("*"):
        if path.is_file() and "__pycache__" not in path.parts:
            files[f"drillyard/{path.relative_to(package)}"] = path.read_bytes()
    return files
