"""Runs one shift or episode, and measures what it uses."""

from __future__ import annotations

import asyncio
import resource
import sys
import time

import msgspec

from drillyard import Yard
from drillyard.operators.registry import Operate
from tools.shifts import model_table, overloads, records


def run_trial(operator: str, drill: str, seed: int) -> records.Record:
    """Run one trial. The process must be a fresh one, because its whole CPU time and peak memory are recorded."""
    own: dict[str, Operate] = {model_table.NAME: model_table.operate, overloads.OBVIOUS: overloads.make_obvious_repair}
    operate = own.get(operator, operator)
    trial = asyncio.run(Yard().drill(drill, operate, seed=seed, runtime="virtual"))
    peak_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    print(f"{operator}, {drill}, seed {seed}: {trial.grade.score}; tape: {trial.tape}", flush=True)
    used = {"cpu_s": round(time.process_time(), 1), "peak_mb": round(peak_bytes / 1e6)}
    return msgspec.structs.replace(records.from_trial(trial, operator), **used)
