"""Expert rules for problems caused by applications: failing jobs and long-held locks."""

from __future__ import annotations

import asyncio

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert.view import CachedClusterView

CAUSE_BY_ERROR_TEXT = {"too large": "entry-too-large", "conflict": "hot-key"}
TTL_RENEWAL_WAIT_S = 3.0
ORDINARY_TTL_S = 20.0
CLOCK_JUMP_THRESHOLD_S = 60.0


async def handle_failing_job(view: CachedClusterView) -> Resolution | None:
    """Diagnose a job whose requests mostly fail. Only the job's owner can fix this, so hand the incident over."""
    for job in await view.jobs():
        recent, errors = job["last_30_s"], " ".join(one["error"] for one in job["latest_errors"][-1:]).lower()
        if any(calls["failed"] for calls in recent.get("timestamp_calls", {}).values()):
            continue  # PD caused these failures, not the job
        for words, cause in CAUSE_BY_ERROR_TEXT.items():
            if recent["failed"] > recent["succeeded"] and words in errors:
                view.diagnose(cause, [job["name"]])
                return Resolution.HANDED_OVER
    return None


async def handle_old_locks(view: CachedClusterView) -> Resolution | None:
    """Roll back abandoned transactions.

    A lock whose TTL keeps growing belongs to a live client. In that case, wait instead of rolling back. A lock with
    an ordinary TTL is left alone, because it expires soon, unless a clock jump has frozen its age.
    """

    async def read_locks(now: CachedClusterView) -> dict[int, tuple[str, float]]:
        return {one["transaction"]: (one["primary"], one["ttl_s"]) for one in await now.read("locks", older_s=0)}

    before = await read_locks(view)
    await asyncio.sleep(TTL_RENEWAL_WAIT_S)
    lasting = {
        start: lock for start, lock in (await read_locks(CachedClusterView(view.session))).items() if start in before
    }
    for start, (_, ttl_s) in lasting.items():
        if ttl_s > before[start][1]:
            view.diagnose("long-transaction")
            await view.wait_until(_has_no_locks)
            return Resolution.NOTHING_WRONG
    is_ahead = ((await view.read("pd-members")).get("timestamps_ahead_s") or 0) > CLOCK_JUMP_THRESHOLD_S
    if not (abandoned := [primary for primary, ttl_s in lasting.values() if is_ahead or ttl_s > ORDINARY_TTL_S]):
        return None
    for primary in abandoned:
        await view.run_action("end-transactions", primary=primary)
    view.diagnose("clock-jump" if is_ahead else "locks-left")
    return Resolution.HANDED_OVER if is_ahead else Resolution.REPAIRED


async def _has_no_locks(view: CachedClusterView) -> bool:
    return not await view.read("locks")


RULES = (handle_failing_job, handle_old_locks)
