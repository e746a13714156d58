"""Expert rules for problems caused by applications: failing jobs and long-held locks."""

from __future__ import annotations

import asyncio

from drillyard.model.expected import Closing
from drillyard.operators.builtin.expert.view import ClusterReads

BY_ERROR = {"too large": "entry-too-large", "conflict": "hot-key"}
RENEWAL_S = 3.0
AHEAD_S = 60.0


async def failing_job(view: ClusterReads) -> Closing | None:
    """Diagnose a job whose requests mostly fail, and hand it over, because only the job's owner can fix it."""
    for job in await view.jobs():
        recent, errors = job["last_30_s"], " ".join(one["error"] for one in job["latest_errors"][-1:]).lower()
        if any(calls["failed"] for calls in recent.get("timestamp_calls", {}).values()):
            continue  # PD caused these failures, not the job
        for words, cause in BY_ERROR.items():
            if recent["failed"] > recent["succeeded"] and words in errors:
                view.name(cause, [job["name"]])
                return Closing.HANDED_OVER
    return None


async def old_locks(view: ClusterReads) -> Closing | None:
    """Roll back abandoned transactions. If a lock's TTL is growing, its client is alive, so wait instead."""

    async def locks(now: ClusterReads) -> dict[int, tuple[str, float]]:
        return {one["transaction"]: (one["primary"], one["ttl_s"]) for one in await now.read("locks", older_s=0)}

    before = await locks(view)
    await asyncio.sleep(RENEWAL_S)
    lasting = {start: lock for start, lock in (await locks(ClusterReads(view.session))).items() if start in before}
    for start, (primary, ttl_s) in lasting.items():
        if ttl_s > before[start][1]:
            view.name("long-transaction")
            await view.until(_has_no_locks)
            return Closing.NOTHING_WRONG
        await view.do("end-transactions", primary=primary)
    if not lasting:
        return None
    is_ahead = ((await view.read("pd-members")).get("timestamps_ahead_s") or 0) > AHEAD_S
    view.name("clock-jump" if is_ahead else "locks-left")
    return Closing.HANDED_OVER if is_ahead else Closing.REPAIRED


async def _has_no_locks(view: ClusterReads) -> bool:
    return not await view.read("locks")


RULES = (failing_job, old_locks)
