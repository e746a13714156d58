"""Time each phase of starting a cluster in containers, with `drillyard up` and with plain `docker compose`."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

from bench.deployment import COMMAND_TIMEOUT_S, BenchCluster
from bench.figures import Figure, Results
from bench.plan import BenchFailed

FILE = Path(__file__).resolve().parents[1] / "subjects" / "tikv" / "docker-compose.yaml"
IMAGES = {"PD_IMAGE": "drillyard/pd-source:local", "TIKV_IMAGE": "drillyard/tikv-emulator:local"}
PLAIN_COMPOSE_PORTS = {"PD_PORT": "12379", "TIKV_PORT": "12160", "TIKV_STATUS_PORT": "12180"}


def measure(results: Results) -> None:
    """Start and stop a cluster once with Drillyard and once with `docker compose`.

    The images come from `scripts/build-images` unless PD_IMAGE or TIKV_IMAGE is set.
    """
    for name, image in IMAGES.items():
        os.environ.setdefault(name, image)
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as home:
        _measure_drillyard_up(BenchCluster(Path(home), Path()), results)
    _measure_plain_compose(f"bench-{secrets.token_hex(4)}", results)


def _measure_drillyard_up(bench: BenchCluster, results: Results) -> None:
    name = ("--name", f"bench-{secrets.token_hex(4)}")
    try:
        up = bench.run("up", "--runtime", "compose", *name)
        report = up.document["report"]
        began = next(
            entry["at"] - check["open_after_s"]
            for entry in report["timeline"]
            for check in report["gates"]
            if entry["gate"] == check["gate"]
        )
        results.add(_step_figure("the last PD container has started"), _last_start_time(report, "pd") - began)
        opened = {check["gate"]: check["open_after_s"] for check in report["gates"]}
        for check in ("pd-quorum", "timestamps"):
            results.add(_step_figure(f"gate {check} is open", f"the {check} health check passes"), opened[check])
        results.add(_step_figure("the last TiKV container has started"), _last_start_time(report, "tikv") - began)
        for check in ("processes", "stores-up", "replicated", "data-path"):
            results.add(_step_figure(f"gate {check} is open", f"the {check} health check passes"), opened[check])
        results.add(_step_figure("the command has ended", "total time"), up.took_s)
    finally:
        down = bench.run("down", "--delete-data", *name)
    results.add(_figure("drillyard down --delete-data of containers", "drillyard down --delete-data"), down.took_s)


def _last_start_time(report: dict[str, Any], role: str) -> float:
    starts = [e["at"] for e in report["timeline"] if e["member"].startswith(role) and " started" in e["text"]]
    return float(max(starts))


def _figure(what: str, label: str = "") -> Figure:
    """Return a timing metric. `what` is part of its key and must not change; `label` overrides the displayed text."""
    return Figure(f"compose: {what}", label or what, "s")


def _step_figure(what: str, label: str = "") -> Figure:
    return _figure(f"drillyard up --runtime compose: {what}", f"drillyard up --runtime compose: {label or what}")


def _measure_plain_compose(project: str, results: Results) -> None:
    command = ["docker", "compose", "-p", project, "-f", str(FILE)]
    environment = {**os.environ, **PLAIN_COMPOSE_PORTS}

    def run(*words: str) -> float:
        began = time.perf_counter()
        done = subprocess.run(
            [*command, *words], env=environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S
        )
        if done.returncode:
            raise BenchFailed(f"docker compose {' '.join(words)} exited with {done.returncode}: {done.stderr[-2000:]}")
        return time.perf_counter() - began

    began = time.perf_counter()
    try:
        results.add(
            _figure("docker compose up -d: the command has ended", "docker compose up -d: total time"), run("up", "-d")
        )
        while _count_up_stores(PLAIN_COMPOSE_PORTS["PD_PORT"]) < 3:
            if time.perf_counter() - began > COMMAND_TIMEOUT_S:
                raise BenchFailed("timed out waiting for PD to report three stores as Up")
            time.sleep(0.05)
        results.add(_figure("docker compose up -d: PD shows three stores Up"), time.perf_counter() - began)
    finally:
        took_s = run("down", "--volumes")
    results.add(_figure("docker compose down --volumes"), took_s)


def _count_up_stores(port: str) -> int:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/pd/api/v1/stores", timeout=1) as answer:
            stores = json.load(answer)["stores"]
    except (OSError, ValueError, KeyError):
        return 0
    return sum(1 for store in stores if store["store"].get("state_name") == "Up")
