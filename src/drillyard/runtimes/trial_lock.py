"""Track which clusters are running a trial.

The operator must diagnose the problem unaided, so during a trial no command shows causes, fixes or fault records, and
users cannot add or heal faults. Everything that a real cluster exposes stays visible: process states, failed health
checks, logs and metrics.

A trial is marked by holding a lock in the cluster directory, so the restrictions end even if the trial is killed.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path

from drillyard.errors import Misuse
from drillyard.system.locks import hold_lock, is_held

FILE = "trial.lock"


def hold_trial_lock(directory: Path) -> AbstractContextManager[int]:
    """Mark an existing cluster as running a trial for the duration of the block."""
    return hold_lock(directory / FILE)


def is_in_trial(directory: Path) -> bool:
    return is_held(directory / FILE)


def check_no_trial(directory: Path) -> None:
    """Raise Misuse if a trial is running. The error does not reveal whether any fault is active."""
    if is_in_trial(directory):
        problem = f"a trial is running on {directory.name!r}, so its faults cannot be shown, added or healed"
        raise Misuse(problem, "wait until the trial ends and reveals them")
