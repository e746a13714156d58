"""Expert repairs for problems caused by applications: failing jobs and long-held locks."""

from __future__ import annotations

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.model.drill_expectations import Resolution

ORDINARY_TTL_S = 20.0


async def hand_over(view: CachedClusterView, jobs: tuple[str, ...], problems: Problems) -> Resolution:
    """Only a job's owner can fix the job."""
    return Resolution.HANDED_OVER


async def wait_for_commit(view: CachedClusterView, subjects: tuple[str, ...], problems: Problems) -> Resolution:
    await view.wait_until(_has_no_locks)
    return Resolution.NOTHING_WRONG


async def end_abandoned_transactions(
    view: CachedClusterView, subjects: tuple[str, ...], problems: Problems
) -> Resolution:
    """A lock with an ordinary TTL is left alone, because it expires soon, unless a clock jump has frozen its age."""
    is_frozen = "clock-jump" in problems
    for lock in await view.lasting_locks():
        if not lock["is_renewed"] and (is_frozen or lock["ttl_s"] > ORDINARY_TTL_S):
            await view.run_action("end-transactions", primary=lock["primary"])
    return Resolution.HANDED_OVER if is_frozen else Resolution.REPAIRED


async def _has_no_locks(view: CachedClusterView) -> bool:
    return not await view.read("locks")
