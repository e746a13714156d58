"""What the jobs of a trial do, including what their files do not tell the operator."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from drillyard.load.application import Demand
from drillyard.model.jobs import JobFile, JobValue

RECURRENCE = "recurrence"  # the target of the fault by which the tape records that the trigger has come back
THREADS, CORES, REQUEST_COST_MS = "readpool.unified.max-thread-count", 2, 5
QUEUE_LIMIT = "readpool.unified.max-tasks-per-worker"
RUN_EVERY_S = 300
LedRegion = tuple[str, int]  # a store, and the index of a region among those that it leads when the applications start


@dataclass(frozen=True, slots=True)
class PlannedApplication:
    file: JobFile
    demand: Demand
    regions: tuple[LedRegion, ...]  # those that it scans
    starts_s: float


@dataclass(frozen=True, slots=True)
class ScheduledJob:
    file: JobFile
    first_run_s: float
    report: str  # what it logs about its other work


@dataclass(frozen=True, slots=True)
class LoadTrigger:
    """What tips a store into overload. A trigger with neither a factor nor evictions is an application's start."""

    application: str = ""
    factor: float = 1.0
    for_s: float = 0.0  # 0 if it lasts
    evicts: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class JobPlan:
    applications: tuple[PlannedApplication, ...]
    scheduled: tuple[ScheduledJob, ...]
    trigger: LoadTrigger
    announced: LoadTrigger | None  # it happens only when the trigger comes back
    store_settings: Mapping[str, JobValue]
    starts_s: float
    recurs_s: float  # at the latest
    ends_s: float
