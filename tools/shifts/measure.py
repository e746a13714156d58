"""Runs one shift and measures what it uses."""

from __future__ import annotations

import asyncio
import resource
import sys
import time

import msgspec

from drillyard import Yard
from drillyard.drills.rulesets.shift.generator import name_of
from drillyard.model.tape import LoadEvent, TapeEvent
from tools.shifts import records

SAMPLE_EVERY_S = 600


def run_trial(operator: str, level: int, seed: int) -> records.Record:
    """Run one trial. The process must be a fresh one, because its whole CPU time and peak memory are recorded."""
    cpu_s: list[float] = []

    def sample(event: TapeEvent) -> None:
        if isinstance(event, LoadEvent) and event.at + 2 >= SAMPLE_EVERY_S * len(cpu_s):
            cpu_s.append(round(time.process_time(), 1))

    trial = asyncio.run(Yard().drill(name_of(level), operator, seed=seed, runtime="virtual", hear=sample))
    peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    print(f"{operator}, level {level}, seed {seed}: {trial.grade.score}; tape: {trial.tape}", flush=True)
    used = {"cpu_s": (*cpu_s, round(time.process_time(), 1)), "peak_mb": round(peak_bytes / 1e6)}
    return msgspec.structs.replace(records.from_trial(trial, operator), **used)
