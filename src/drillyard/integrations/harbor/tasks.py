"""The files of Harbor tasks, and of the image that they need.

Rules: the agent's container has nothing of Drillyard. It can see the name of its task, so that does not name the drill.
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
from drillyard.drills.trial.options import TrialOptions, drill_for, terms_of
from drillyard.errors import Misuse
from drillyard.inputs.limits import quoted
from drillyard.integrations.harbor import container
from drillyard.operators.transports.http_api import REQUESTS

IMAGE, AGENT_IMAGE = f"drillyard:{drillyard.__version__}", "python:3.12"
ADDRESS = f"http://drillyard:{container.PORT}"
RUN = f"python3 -P -m {container.__name__}"
AGENT_S = 3600

_HOW = f"""
The cluster is not in this container. You reach it only through a session over HTTP, with JSON:

    curl -s {ADDRESS}/{container.SESSION}/    # all actions and causes
    curl -s '{ADDRESS}/{container.SESSION}/pages?after=0'
    curl -s {ADDRESS}/{container.SESSION}/act/logs -d '{{"member": "tikv0"}}'

"""
_TASK = """schema_version = "1.4"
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

[verifier.environment]
docker_image = "{image}"

[[verifier.collect]]
service = "drillyard"
command = "{run} end"
timeout_sec = {end_s}
"""
_COMPOSE = """services:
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
_SOLVE = """#!/bin/sh
# Drillyard reads the drill's solution, and says which request to the session is next.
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
_TEST = f"#!/bin/sh\nexec {RUN} grade\n"  # Harbor copies no tests into a verifier that has an image of its own


def task_files(drills: Sequence[str], rounds: range, image: str, agent_image: str) -> dict[str, str]:
    """By their paths. Raises Misuse."""
    for name in (image, agent_image):
        if not re.fullmatch(r"\w[\w./:@-]*", name, re.ASCII):
            raise Misuse(f"{quoted(name)} is not the name of an image", "write it as NAME:TAG")
    files: dict[str, str] = {}
    for name in drills:
        if catalogue.is_file(name):
            raise Misuse(f"{name} is a file, and a task takes a drill of a suite", "see `drillyard drill list`")
        for round_ in rounds:
            seed = catalogue.seed_in_suite(name, round_)
            folder = f"{catalogue.suite_of(name)}-{sha256(f'{name} {seed}'.encode()).hexdigest()[:10]}"
            files |= {f"{folder}/{path}": text for path, text in _task(name, seed, image, agent_image)}
    return files


def _task(name: str, seed: int, image: str, agent_image: str) -> Iterator[tuple[str, str]]:
    drill = drill_for(catalogue.load(name, seed), container.HarborTrial().operator, TrialOptions())
    secret, hash_ = secrets.token_hex(16), catalogue.hash_of(name)
    requests = "".join(f"- `{request}`: {about}\n" for request, about in REQUESTS.items())
    yield "instruction.md", f"{terms_of(drill, Path(), is_virtual=True).task}\n{_HOW}{requests}"
    about = {"drill": json.dumps(name), "seed": seed, "suite": json.dumps(catalogue.version_of(name)), "hash": hash_}
    places = {"tape": container.TAPE, "run": RUN, "agent_s": AGENT_S, "end_s": container.END_S}
    yield "task.toml", _TASK.format(**about, **places, image=image, agent_image=agent_image)
    command = json.dumps([*RUN.split(), "serve", name, str(seed), hash_, secret])
    yield "environment/docker-compose.yaml", _COMPOSE.format(image=image, command=command, ready=container.READY)
    yield "solution/solve.sh", _SOLVE.format(address=ADDRESS, secret=secret, session=container.SESSION)


def image_files() -> dict[str, bytes]:
    """The context of `docker build`, with the package as it is installed here."""
    package = Path(drillyard.__file__).parent
    needed = requires("drillyard") or ()  # pip leaves out those of extras, by their markers
    files = {"Dockerfile": _DOCKERFILE.encode(), "requirements.txt": "".join(f"{one}\n" for one in needed).encode()}
    files["test.sh"] = _TEST.encode()
    for path in package.rglob("*"):
        if path.is_file() and "__pycache__" not in path.parts:
            files[f"drillyard/{path.relative_to(package)}"] = path.read_bytes()
    return files
