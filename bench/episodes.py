"""Benchmark what a generated episode costs when `expert` plays it."""

from __future__ import annotations

import asyncio
import resource
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard import Yard
from drillyard.campaigns.fork_server import preload_modules
from drillyard.drills.rulesets.episode.generator import OVERLOAD_LEVEL
from drillyard.drills.rulesets.episode.sources import SUITE
from drillyard.model.tape import TapeEvent

PER_LEVEL = 5
EPISODE = Figure("episode-cpu", "CPU time of an episode with `expert`", "s", 10.0)
RESET = Figure("episode-reset", "CPU time of its reset", "s", 2.0)
MEMORY = Figure("episode-memory", "peak memory (RSS) of its process", "MB", 120.0)
RATE = Figure("episode-rate", "episodes with `expert`, one at a time", "/h", is_rate=True)
FIGURES = (EPISODE, RESET, MEMORY, RATE)
LEVELS = [name for name, level in SUITE.levels.items() if level != OVERLOAD_LEVEL]  # overloads have another budget


def measure(results: Results) -> None:
    """Each episode has a new process. As in `Environment`, that has imported the code before the episode begins."""
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        for name in LEVELS:
            for seed in range(SUITE.first_test_seed, SUITE.first_test_seed + PER_LEVEL):
                for figure, value in zip(FIGURES, pool.submit(_play, name, seed).result(), strict=True):
                    results.add(figure, value)


def _play(name: str, seed: int) -> tuple[float, float, float, float]:
    preload_modules()
    started_at = time.monotonic()
    began, first_seen = time.process_time(), dict[str, float]()

    def on_event(event: TapeEvent) -> None:
        first_seen.setdefault(event.kind, time.process_time())

    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as home:
        trial = asyncio.run(Yard(Path(home)).drill(name, "expert", seed=seed, runtime="virtual", hear=on_event))
    if trial.grade.score is None:
        raise BenchFailed(f"{name} is void with seed {seed}")
    peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    per_hour = 3600 / (time.monotonic() - started_at)
    return time.process_time() - began, first_seen["ready"] - began, peak_bytes / 1e6, per_hour
