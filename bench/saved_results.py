"""Save and load benchmark results in bench/results, from which the documentation's tables are generated.

Each benchmark has one JSON file, which also records the commit, suite versions, date and machine. A failed benchmark
saves its error along with the samples collected so far. A run with no samples leaves the existing file unchanged.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import platform
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psutil

from bench.figures import Results
from drillyard.drills import catalogue

ROOT = Path(__file__).resolve().parents[1]
DIRECTORY = ROOT / "bench" / "results"
# The docs list a commit for each of these, except for `release`, whose results are not published.
RUN_SEPARATELY = ("run", "attached", "baselines", "campaigns", "drills", "environment", "episodes", "release")


def build_document(bench: str, results: Results, took_s: float, failure: str) -> dict[str, Any]:
    told: dict[str, Any] = {
        "bench": bench,
        "command": f"./yard bench {bench}",
        "commit": current_commit(),
        "suites": dict(catalogue.VERSIONS),
        "date": datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "machine": describe_machine(),
        "took_s": round(took_s, 1),
        "figures": results.rows(),
    }
    if results.missing:
        told["missing"] = results.missing
    if failure:
        told["failure"] = failure
    return told


def save(told: dict[str, Any]) -> Path | None:
    if not told["figures"]:
        return None
    DIRECTORY.mkdir(exist_ok=True)
    file = DIRECTORY / f"{told['bench']}.json"
    rows = ",\n    ".join(json.dumps(row) for row in told["figures"])  # one row per line keeps diffs readable
    rest = json.dumps(told | {"figures": "@"}, indent=2)
    file.write_text(rest.replace('"@"', f"[\n    {rows}\n  ]") + "\n", encoding="utf-8")
    return file


def read() -> dict[str, dict[str, Any]]:
    """Return the saved results by benchmark name."""
    files = sorted(DIRECTORY.glob("*.json"))
    return {file.stem: json.loads(file.read_text(encoding="utf-8")) for file in files}


@functools.cache
def describe_machine() -> dict[str, str | int | float | None]:
    return {
        "system": f"{platform.system()} {platform.release()}",
        "architecture": platform.machine(),
        "processor": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gib": round(psutil.virtual_memory().total / 2**30),
        "python": platform.python_version(),
        "load": round(os.getloadavg()[0], 1) if hasattr(os, "getloadavg") else None,
    }


def _cpu_model() -> str:
    """Return the CPU model, because machines with the same core count can differ fourfold in speed."""
    with contextlib.suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.processor()


@functools.cache
def current_commit() -> str:
    """Return the current commit, marked as changed if the code has uncommitted edits. Result files are ignored."""
    try:
        commit = _git("rev-parse", "--short", "HEAD")
        return f"{commit}, changed" if _git("status", "--porcelain", "--", "src", "bench/*.py") else commit
    except (OSError, subprocess.CalledProcessError):
        return "unknown"


def _git(*words: str) -> str:
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()
