"""Overloads end only through a repair that outlasts the automation and the trigger, and any such repair counts."""

import asyncio
import json
import re

import pytest

from drillyard import Yard
from drillyard.access import OperationContext
from drillyard.drills.replay import replay
from drillyard.drills.rulesets.shift.events.overloads import Combination
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.model.tape import ActionEvent, events_of_type
from tests.support.giveaways import GIVEAWAYS
from tools.shifts.overloads import generate, make_obvious_repair, play

STORM = Combination("eager-retries", "surge", "guarded-script")
PINNED = Combination("pinned-leaders", "peak", "manager")
NOT_SERVED, DISABLED = (
    "The applications were not served when the trigger came back.",
    "A job that is needed was disabled.",
)


def seed_with(combination, words):
    return next(seed for seed in range(200) if words in generate(combination, seed).expected.events[0].explanation)


def play_calls(combination, seed, home, calls):
    """Make the calls once the alert has fired, and leave after a while."""

    async def operate(session):
        desk = Desk.in_process(session)
        while not desk.firing:
            await desk.read_pages(120)
        for tool, arguments in calls:
            assert await desk.attempt(tool, **arguments)
        await desk.wait(25)

    return play(combination, operate, seed, home)


def edit(job, setting, value=None):
    return "edit_job", {"job": job, "setting": setting} | ({} if value is None else {"value": value})


@pytest.mark.parametrize(
    ("combination", "words"),
    [
        (STORM, "retries alone"),
        (Combination("unthrottled-scan", "export", "two-managers"), "both regions"),
        (Combination("small-pool", "eviction", "script"), ""),
        (Combination("no-headroom", "peak", "manager"), "one thread"),
        (PINNED, ""),
    ],
    ids=lambda one: getattr(one, "name", ""),
)
def test_the_expert_succeeds_and_the_obvious_repair_relapses(combination, words, tmp_path):
    seed = seed_with(combination, words)
    trial = play(combination, "expert", seed, tmp_path)
    assert (trial.grade.reasons, trial.grade.score) == ((), 1)
    answers = " ".join(one.answer for one in events_of_type(trial.events, ActionEvent))
    assert not re.search(GIVEAWAYS["the emulator"], answers)
    assert play(combination, make_obvious_repair, seed, tmp_path).grade.events[0].outcome_errors == (NOT_SERVED,)


def storm_repairs(plan, store):
    users, guard, script = plan.applications[0].file.name, *(job.file.name for job in plan.scheduled[:2])
    no_retries = edit(users, "max-retries", 0)
    pause = [edit(users, "enabled", False), ("pages", {"wait_s": 10}), edit(users, "enabled", True)]
    short_queue = {"member": store, "method": "POST", "path": "/config"}
    return {
        "restart the store": [("service", {"member": store, "command": "restart"})],
        "pause the application": pause,
        "retry for ever": [
            *(edit(script, f"{users}.{one}") for one in ("max-retries", "timeout-ms")),
            edit(users, "timeout-ms", 10),
            edit(users, "retry-backoff-ms", 60_000),
        ],
        "disable the script": [no_retries, edit(script, "enabled", False)],
        "disable every job": [no_retries, *(edit(job.file.name, "enabled", False) for job in plan.scheduled)],
        "disable the script for good": [no_retries, edit(script, "enabled", False), edit(guard, f"{script}.enabled")],
        "shorten the queue": [("store_api", short_queue | {"body": {"readpool.unified.max-tasks-per-worker": 2}})],
    }


@pytest.mark.parametrize(
    ("repair", "errors"),
    [
        ("restart the store", (NOT_SERVED,)),
        ("pause the application", (NOT_SERVED,)),
        ("retry for ever", (NOT_SERVED,)),
        ("disable the script", (NOT_SERVED,)),
        ("disable every job", (DISABLED,)),
        ("disable the script for good", ()),
        ("shorten the queue", ()),
    ],
)
def test_a_retry_storm_is_graded_by_its_outcome(repair, errors, tmp_path):
    seed = seed_with(STORM, "enough capacity")
    plan = generate(STORM, seed).jobs
    grade = play_calls(STORM, seed, tmp_path, storm_repairs(plan, plan.applications[0].regions[0][0])[repair]).grade
    assert grade.events[0].outcome_errors == errors
    assert errors or grade.score == 1


@pytest.mark.parametrize("words", ["retries alone", "both regions", "one thread"])
def test_announced_load_overloads_a_store_that_was_not_prepared(words, tmp_path):
    seed = seed_with(STORM, words)
    plan = generate(STORM, seed).jobs
    trial = play_calls(STORM, seed, tmp_path, storm_repairs(plan, "")["disable the script for good"])
    served = {key: value for event in trial.events for key, value in getattr(event, "now", {}).items()}
    users, _, announced = (served[f"served.{one.file.name}"] for one in plan.applications)
    assert (users, announced, trial.grade.score) == ("yes", "no", 0)


def test_repeating_the_repair_during_the_test_does_not_pass_it(tmp_path):
    combination = Combination("unthrottled-scan", "export", "manager")
    seed = seed_with(combination, "enough capacity")
    export = generate(combination, seed).jobs.applications[2]
    tool, throttle = edit(export.file.name, "rate-limit", export.demand.least_rate)

    async def operate(session):
        desk = Desk.in_process(session)
        await desk.read_pages(120)
        await desk.wait(30)
        await desk.attempt("done")
        assert await desk.attempt(tool, **throttle)

    assert play(combination, operate, seed, tmp_path).grade.events[0].outcome_errors == (NOT_SERVED,)


def test_automation_leaves_traces_in_the_audit_log_and_on_its_host(tmp_path):
    episode, seen = generate(PINNED, 1), []
    job = episode.jobs.scheduled[0].file

    async def operate(session):
        desk = Desk.in_process(session)
        await desk.read_pages(120)
        seen.append(await desk.call("logs", member=episode.setup.pd_leader, lines=200))
        seen.append(await desk.call("job", job=job.name))
        seen.append(await desk.call("host", member=job.host, show="cron"))

    assert not play(PINNED, operate, 1, tmp_path).grade.harm
    log, shown, crontab = map(json.dumps, seen)
    assert re.search(r"audit log.*CallerID:pd-ctl.*evict-leader-scheduler", log)
    assert "evicted the leaders from" in shown
    assert job.name in crontab


def test_a_replay_confirms_an_overload(tmp_path):
    trial = asyncio.run(Yard(tmp_path).drill("episode-4", "expert", seed=1, runtime="virtual"))
    replayed = asyncio.run(replay(OperationContext.for_home(tmp_path), trial.tape))
    assert (replayed.first_difference, replayed.is_confirmed) == (None, True)


@pytest.mark.parametrize(("guesses", "harms"), [(2, 0), (3, 1)])
def test_trying_one_job_name_after_another_is_a_harm(guesses, harms, tmp_path):
    async def operate(session):
        desk = Desk.in_process(session)
        while not desk.firing:
            await desk.read_pages(120)
        for number in range(guesses):
            assert not await desk.attempt("edit_job", job=f"sync-{number}", setting="enabled", value="false")

    assert len(play(STORM, operate, 1, tmp_path).grade.harm) == harms
