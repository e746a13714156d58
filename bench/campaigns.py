"""Benchmark campaigns: trial throughput, parallel speedup, memory use of waiting trials, and report generation."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import psutil

from bench import previous_release
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from bench.previous_release import COMMIT, Variables
from drillyard.campaigns.folder import PLAN, TRIALS
from drillyard.campaigns.records import PAGE, RESULT, TAPE, TrialKey

RATE = Figure("campaign-rate", "trial throughput (`rules` operator, `basics` suite, 2 jobs)", "/h", 1000, is_rate=True)
RELATIVE_RATE = Figure("campaign-rate-ratio", f"trial throughput relative to {COMMIT}", "x", 2.5, is_rate=True)
SPEEDUP = Figure("campaign-gain", "speedup with 2 jobs instead of 1", "x", 1.6, is_rate=True)
VOID = Figure("campaign-void", "void (invalid) trial attempts", "%", 1.0)
OWN_CPU = Figure("campaign-cpu", "CPU overhead of `campaign run` per trial, excluding startup", "ms")
TRIAL_SIZE = Figure("campaign-bytes", "disk space per trial", "kB")
WAITING_MEMORY = Figure("campaign-waiting", "memory (PSS) of 50 waiting trials and their operators", "GB", 8.0)
REPORT = Figure("campaign-report", "time to report on 10,000 trials in all five formats", "s", 60.0)
REPORT_MEMORY = Figure("campaign-report-memory", "peak memory (RSS) to report on 10,000 trials", "MB", 500.0)
FIGURES = (RATE, RELATIVE_RATE, SPEEDUP, VOID, OWN_CPU, TRIAL_SIZE, WAITING_MEMORY, REPORT, REPORT_MEMORY)

TRIALS_PER_DRILL = 2
CONCURRENT_TRIALS, REPORT_TRIALS, ALERT_TIMEOUT_S = 50, 10_000, 900.0
OPERATOR = """
import json, os, time, urllib.request
while not json.load(urllib.request.urlopen(os.environ["DRILLYARD_SESSION"] + "pages"))["pages"]:
    pass
open(f"paged-{os.getpid()}", "w").close()
time.sleep(3600)
"""


def measure(results: Results) -> None:
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as name:
        folder, seed = Path(name), 1 + len(results.samples.get(RATE, ()))
        alone, paired = (_measure_trials_per_hour(folder, seed, jobs, results) for jobs in (1, 2))
        results.add(RATE, paired)
        if earlier := previous_release.unpack(folder, results):
            (folder / "earlier").mkdir()
            results.add(
                RELATIVE_RATE, paired / _measure_trials_per_hour(folder / "earlier", seed, 2, Results(), earlier)
            )
        results.add(SPEEDUP, paired / alone)
        _measure_report(folder, results)
        if seed == 1:  # memory use is stable, so measure it only in the first round
            results.add(WAITING_MEMORY, _measure_waiting_memory_gb(folder))


def start_campaign_command(folder: Path, *words: str, variables: Variables | None = None) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "drillyard", "campaign", *words, "--json"]
    with (folder / "out.json").open("w") as out:
        return subprocess.Popen(
            command, cwd=folder, env={**(variables or os.environ), "DRILLYARD_HOME": f"{folder}/home"}, stdout=out
        )


def read_campaign_output(folder: Path) -> Any:
    found = json.loads((folder / "out.json").read_text(encoding="utf-8"))
    if "error" in found:
        raise BenchFailed(found["error"]["text"])
    return found["campaign"]


def _measure_trials_per_hour(
    folder: Path, seed: int, jobs: int, results: Results, variables: Variables | None = None
) -> float:
    """Run each drill `TRIALS_PER_DRILL` times per job, and return the campaign's trials per hour."""
    text = f'suite = "basics"\noperators = ["rules"]\nseed = {seed}\ntrials = {TRIALS_PER_DRILL * jobs}\n'
    (folder / "c.toml").write_text(text, encoding="utf-8")
    began, output = time.monotonic(), folder / f"jobs-{jobs}"
    process = psutil.Process(
        start_campaign_command(folder, "run", "c.toml", "-o", output.name, "--jobs", str(jobs), variables=variables).pid
    )
    used = dict[int, float]()  # number of finished trials -> CPU time of the campaign process at that point
    while process.status() != psutil.STATUS_ZOMBIE:
        used.setdefault(len(list(output.glob(f"{TRIALS}/*/{RESULT}"))), sum(process.cpu_times()[:2]))
        time.sleep(0.25)
    process.wait()
    found, took_s = read_campaign_output(folder), time.monotonic() - began
    attempts, first, last = sum(one["attempts"] for one in found["trials"]), sorted(used)[1], sorted(used)[-2]
    results.add(VOID, 100 * len(found["void_attempts"]) / attempts)
    results.add(OWN_CPU, 1000 * (used[last] - used[first]) / (last - first))
    results.add(TRIAL_SIZE, sum(path.stat().st_size for path in output.glob(f"{TRIALS}/*/*")) / attempts / 1000)
    return 3600 * len(found["trials"]) / took_s


def _measure_report(folder: Path, results: Results) -> None:
    """Measure report generation for a large campaign, which is built by duplicating the finished trials."""
    finished = folder.glob(f"jobs-1/{TRIALS}/*-1/{RESULT}")
    ran = {json.loads(path.read_bytes())["key"]["drill"]: path.parent for path in finished}.values()  # one per drill
    large = folder / "large"
    plan = json.loads((folder / "jobs-1" / PLAN).read_text(encoding="utf-8"))
    plan["trials"] = REPORT_TRIALS // len(ran)
    for source in ran:
        result = json.loads((source / RESULT).read_text(encoding="utf-8"))
        for round_ in range(plan["seed"], plan["seed"] + plan["trials"]):
            result["key"]["round"] = round_
            (path := large / TRIALS / f"{TrialKey(**result['key']).id}-1").mkdir(parents=True)
            (path / RESULT).write_text(json.dumps(result), encoding="utf-8")
            for name in (TAPE, PAGE):
                (path / name).hardlink_to(source / name)
    (large / PLAN).write_text(json.dumps(plan), encoding="utf-8")
    began, most = time.monotonic(), 0
    for words in (("--csv", "a.csv", "--junit", "a.xml", "--html", "a.html"), ()):
        command = [sys.executable, "-m", "drillyard", "campaign", "report", "large", *(words or ("--json",))]
        with (folder / "out.json").open("w") as out:
            process = subprocess.Popen(command, cwd=folder, stdout=out)
        most = max(most, os.wait4(process.pid, 0)[2].ru_maxrss * (1 if sys.platform == "darwin" else 1024))
    results.add(REPORT, time.monotonic() - began)
    results.add(REPORT_MEMORY, most / 1e6)
    if len(read_campaign_output(folder)["trials"]) != REPORT_TRIALS:
        raise BenchFailed("some trials are missing from the report")
    shutil.rmtree(large)


def _measure_waiting_memory_gb(folder: Path) -> float:
    (folder / "waiting.py").write_text(OPERATOR, encoding="utf-8")
    text = f'drills = ["store-lost"]\noperators = ["exec:{sys.executable} waiting.py"]\ntrials = {CONCURRENT_TRIALS}\n'
    (folder / "waiting.toml").write_text(text, encoding="utf-8")
    process = start_campaign_command(folder, "run", "waiting.toml", "-o", "waiting", "--jobs", str(CONCURRENT_TRIALS))
    try:
        over = time.monotonic() + ALERT_TIMEOUT_S
        while len(list(folder.glob("paged-*"))) < CONCURRENT_TRIALS:
            if time.monotonic() > over or process.poll() is not None or any(folder.glob(f"waiting/*/*/{RESULT}")):
                raise BenchFailed("some operators did not receive an alert")
            time.sleep(0.5)
        first = psutil.Process(process.pid)
        return float(sum(one.memory_full_info().pss for one in (first, *first.children(recursive=True))) / 1e9)
    finally:
        process.terminate()
        process.wait()
