"""Benchmark `Environment`: the cost of a reset and of a step, many open episodes, and many episodes in a row."""

from __future__ import annotations

import statistics
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

import drillyard
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.system import memory_files, scratch_directory

DRILL, RESETS, OPEN, IN_A_ROW, WARM_UP = "store-lost", 10, 64, 500, 50
READS = (("members", {}), ("stores", {}), ("logs", {"member": "tikv0"}), ("metrics", {"member": "tikv1"}))

FIRST_RESET = Figure("environment-first-reset", "CPU time of the first reset, which imports the code", "s")
RESET = Figure("environment-reset", "CPU time of a later reset", "s", 0.7)
STEP = Figure("environment-step", "duration of a read-only step", "ms", 25.0)
MEMORY = Figure("environment-memory", f"memory (PSS) of {OPEN} open environments and their trainer", "GB", 6.0)
MEMORY_GROWTH = Figure("environment-memory-growth", f"growth in memory (PSS) over {IN_A_ROW} episodes", "MB")
PROCESS_GROWTH = Figure("environment-processes", f"growth in processes and threads over {IN_A_ROW} episodes", "", 0)
FILE_GROWTH = Figure("environment-files", f"growth in open files and directories over {IN_A_ROW} episodes", "", 0)
FIGURES = (FIRST_RESET, RESET, STEP, MEMORY, MEMORY_GROWTH, PROCESS_GROWTH, FILE_GROWTH)


def measure(results: Results) -> None:
    with drillyard.Environment(DRILL) as env:
        for seed in range(RESETS + 1):
            env.close()
            before = _cpu_by_process()
            env.reset(seed)
            spent = sum(used - before.get(pid, 0.0) for pid, used in _cpu_by_process().items())
            results.add(RESET if seed else FIRST_RESET, spent)
            results.add(STEP, statistics.median(_time_step_ms(env, *read) for read in READS * 5))
    results.add(MEMORY, _measure_open_environments_gb())
    _measure_growth(results)


def _time_step_ms(env: drillyard.Environment, name: str, arguments: dict[str, str]) -> float:
    began = time.perf_counter()
    env.step(name, arguments)
    return 1000 * (time.perf_counter() - began)


def _measure_open_environments_gb() -> float:
    with ExitStack() as stack:
        for seed in range(OPEN):
            env = stack.enter_context(drillyard.Environment(DRILL))
            env.reset(seed)
            _wait_for_alert(env)
        return _memory_bytes() / 1e9


def _measure_growth(results: Results) -> None:
    """Every tenth episode is played to a pass. The next reset abandons the others, and nothing is ever closed."""
    env, readings = drillyard.Environment(DRILL), []
    for seed in range(1, WARM_UP + IN_A_ROW + 1):
        env.reset(seed)
        env.step("members")
        if seed % 10 == 0:
            _repair(env)
        if seed in (WARM_UP, WARM_UP + IN_A_ROW):
            time.sleep(1)  # until the last episode's processes have exited
            readings.append((_memory_bytes() / 1e6, sum(one.num_threads() for one in _family()), _count_files()))
    for figure, first, last in zip((MEMORY_GROWTH, PROCESS_GROWTH, FILE_GROWTH), *readings, strict=True):
        results.add(figure, last - first)


def _wait_for_alert(env: drillyard.Environment) -> str:
    while not (alerts := env.step("pages").value):
        pass
    return alerts[0]["members"][0]


def _repair(env: drillyard.Environment) -> None:
    member = _wait_for_alert(env)
    env.step("diagnose", {"cause": "killed", "members": [member]})
    env.step("start", {"member": member})
    env.step("wait", {"seconds": 10})
    if (env.step("done").reward or 0) < 0.4:
        raise BenchFailed(f"the repair failed with seed {env.seed}")


def _family() -> list[psutil.Process]:
    return [psutil.Process(), *psutil.Process().children(recursive=True)]


def _cpu_by_process() -> dict[int, float]:
    used = {}
    for process in _family():
        with suppress(psutil.NoSuchProcess):
            used[process.pid] = sum(process.cpu_times()[:2])
    return used


def _memory_bytes() -> int:
    """Include the clusters' files, which are in memory too."""
    files = (path for one in _scratch_directories() for path in one.rglob("*") if path.is_file())
    return sum(one.memory_full_info().pss for one in _family()) + sum(512 * path.stat().st_blocks for path in files)


def _count_files() -> int:
    return sum(one.num_fds() for one in _family()) + len(_scratch_directories())


def _scratch_directories() -> list[Path]:
    return list(memory_files.SHARED_MEMORY.glob(f"{scratch_directory.PREFIX}*"))
