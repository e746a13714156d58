"""The part of `reflex` that answers an overload. It guesses the jobs' names, as far as the rules let it."""

from __future__ import annotations

import re

from drillyard.drills.rulesets.shift.jobs.applications import BATCH_NAMES
from drillyard.drills.rulesets.shift.jobs.crontabs import MANAGER_NAMES
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.operators.reflex_requests import possible_stores
from drillyard.drills.rulesets.shift.rules import MAX_GUESSED_JOBS
from drillyard.model.jobs import RATE_LIMIT, RETRIES, STORES

READ_THREADS = "readpool.unified.max-thread-count"
_TRIGGER = re.compile(
    r"to the users of (?P<users>[\w-]+)|Analytics: (?P<export>[\w-]+) has started|the sale has begun|our tooling has"
)
_ANNOUNCEMENT = re.compile(r"later today, ([\w-]+) will get (\d+)")


async def answer_overload(desk: Desk) -> bool:
    """Return False if the pages show no overload. The likeliest cause is bet on, in the likeliest kind of job."""
    pages = " ".join(page["text"] for page in desk.pages)
    if not (trigger := _TRIGGER.search(pages)):
        return False

    async def edit(job: str, setting: str, value: float) -> bool:
        return await desk.attempt("edit_job", job=job, setting=setting, value=str(value))

    repairs: list[tuple[str, float]] = [(f"{STORES}.{READ_THREADS}", 2)]
    if trigger["users"]:
        repairs = [(f"{trigger['users']}.{RETRIES}", 0)]
    elif trigger["export"]:
        repairs.insert(0, (f"{trigger['export']}.{RATE_LIMIT}", 0.9))
    else:
        repairs += [(f"{name}.{RATE_LIMIT}", 1.2 if "tooling" in trigger[0] else 0.6) for name in BATCH_NAMES]
    wrong_guesses = 0
    for job in MANAGER_NAMES:
        is_corrected = False
        for setting, value in repairs:
            is_corrected = is_corrected or await edit(job, setting, value)
        wrong_guesses += not is_corrected
        if is_corrected or wrong_guesses > MAX_GUESSED_JOBS:
            break
    if (announced := _ANNOUNCEMENT.search(pages)) and announced[2] == "5":
        await edit(announced[1], RETRIES, 0)
    elif announced:
        for store in possible_stores(desk)[:3]:
            await desk.attempt("store_api", member=store, method="POST", path="/config", body={READ_THREADS: 2})
    await desk.attempt("done")
    return True
