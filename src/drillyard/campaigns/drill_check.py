"""Runs the trials of `drill check`. Virtual-time trials are CPU-bound, so they run in worker processes."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.campaigns.runner import needs_retry, run_trials
from drillyard.drills.check import DrillCheckCase, DrillCheckResult
from drillyard.drills.run import GradedTrial, build_cluster_request, grade_tape, load_for_cluster
from drillyard.drills.scripted import run_script
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.system.workers import worker_pool


async def check(
    scope: OperationContext,
    proofs: Sequence[DrillCheckCase],
    cluster: UpRequest,
    tapes: Path,
    jobs: int,
    on_result: Callable[[DrillCheckResult], None],
) -> list[DrillCheckResult]:
    """Run the trials and return their results in the order of `proofs`.

    Raises Misuse before starting any trial if the requested cluster cannot support one of the drills.
    """
    for proof in proofs:
        build_cluster_request(load_for_cluster(proof.drill, proof.seed, cluster), cluster)
    is_virtual, attempts, results = (
        entry_named(cluster.runtime).is_virtual,
        Counter[int](),
        dict[int, DrillCheckResult](),
    )
    numbers = count(1)

    async def attempt(pool: Executor | None, index: int) -> GradedTrial:
        if pool is None:
            return await _run_trial(
                scope, proofs[index], replace(cluster, name=f"check-{os.getpid()}-{next(numbers)}"), tapes
            )
        return grade_tape(
            await asyncio.wrap_future(pool.submit(_run_in_worker, scope.home, proofs[index], cluster, tapes))
        )

    def record(index: int, trial: GradedTrial) -> bool:
        attempts[index] += 1
        if needs_retry(trial.grade, attempts[index], is_deterministic=is_virtual):
            return False
        results[index] = DrillCheckResult(proofs[index], trial)
        on_result(results[index])
        return True

    with worker_pool(jobs) if is_virtual and min(jobs, len(proofs)) > 1 else nullcontext() as pool:
        await run_trials(range(len(proofs)), partial(attempt, pool), record, jobs)
    return [results[index] for index in sorted(results)]


def _run_in_worker(home: Path, proof: DrillCheckCase, cluster: UpRequest, tapes: Path) -> Path:
    """Run a virtual-time trial in a worker process and return the path of the trial's tape."""
    return asyncio.run(_run_trial(OperationContext.for_home(home), proof, cluster, tapes)).tape


async def _run_trial(scope: OperationContext, proof: DrillCheckCase, cluster: UpRequest, tapes: Path) -> GradedTrial:
    label = f"{proof.kind}: {proof.name}"
    return await run_script(
        scope, proof.drill, proof.seed, proof.script, cluster, tapes, label=label, then=proof.operate
    )
