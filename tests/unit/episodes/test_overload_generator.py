"""Generated overloads have the promised shape, and their jobs accept only valid edits."""

from collections import Counter

import pytest

from drillyard.actions.jobs import parse_job_value
from drillyard.actions.table import actions, all_actions
from drillyard.drills.rulesets.episode.generator import generate_episode
from drillyard.drills.rulesets.shift.events.kept_overloads import KEPT, REJECTED
from drillyard.drills.rulesets.shift.events.overloads import COMBINATIONS
from drillyard.drills.rulesets.shift.generator import generate_shift
from drillyard.errors import Misuse
from drillyard.model.jobs import EVICT, JobFile

EPISODES = [generate_episode(4, seed) for seed in range(400)]


def test_every_combination_was_judged_and_only_the_kept_ones_are_drawn():
    assert len(KEPT) + sum(REJECTED.values()) == len(COMBINATIONS)
    assert {episode.expected.events[0].name for episode in EPISODES} == set(KEPT)


def test_jobs_have_distinct_names_and_enforce_only_settings_that_exist():
    for episode in EPISODES:
        files = {one.file.name: one.file for one in (*episode.jobs.applications, *episode.jobs.scheduled)}
        assert len(files) == len(episode.jobs.applications) + len(episode.jobs.scheduled)
        for target, _, setting in (
            key.partition(".") for file in files.values() for key in file.settings if "." in key
        ):
            assert target == "tikv" or setting in files[target].settings
        assert episode.expected.events[0].ends_s < episode.limits.restore_s


def test_a_jobs_name_does_not_tell_whether_it_is_a_culprit():
    culprits, innocents = Counter(), Counter()
    for episode in EPISODES:
        for job in episode.jobs.scheduled:
            (culprits if f"`{job.file.name}`" in episode.expected.events[0].explanation else innocents)[
                job.file.name
            ] += 1
    assert all(innocents[name] > count / 3 for name, count in culprits.items())


def test_requests_have_a_cost_only_where_there_is_an_overload():
    shifts = [generate_shift(3, seed) for seed in range(8)]
    trials = (*shifts, generate_shift(2, 1), generate_episode(3, 1), EPISODES[0])
    assert {bool(shift.jobs) for shift in shifts} == {True, False}
    assert all(bool(one.jobs) == ("emulator.nominal-request-cost" in one.setup.tikv_settings) for one in trials)


def test_drills_are_not_offered_the_actions_for_jobs():
    assert all_actions().keys() - actions().keys() == {"cron", "job", "edit-job"}


APPLICATION = JobFile(name="shop", about="", settings={"enabled": True, "max-retries": 1, "rate-limit": 0})
SCRIPT = JobFile(
    name="fixup",
    about="",
    host="pd0",
    settings={"enabled": True, "shop.rate-limit": 0, EVICT: "tikv0"},
    removed=["tikv.gc.batch-keys"],
)


@pytest.mark.parametrize(
    ("job", "setting", "given", "parsed"),
    [
        (APPLICATION, "rate-limit", "2.5", 2.5),
        (APPLICATION, "enabled", "false", False),
        (SCRIPT, "shop.rate-limit", None, None),
        (SCRIPT, "tikv.gc.batch-keys", "512", 512),
        (SCRIPT, EVICT, "tikv1,tikv2", "tikv1,tikv2"),
    ],
)
def test_a_valid_edit_is_parsed(job, setting, given, parsed):
    assert parse_job_value(job, setting, given) == parsed


@pytest.mark.parametrize(
    ("job", "setting", "given", "fix"),
    [
        (APPLICATION, "max-retry", "0", "max-retries"),
        (APPLICATION, "max-retries", "11", "from 0 to 10"),
        (APPLICATION, "max-retries", "true", "from 0 to 10"),
        (APPLICATION, "rate-limit", "NaN", "from 0 to 1000"),
        (APPLICATION, "rate-limit", None, "from 0 to 1000"),
        (SCRIPT, "shop.rate-limit", "fast", "from 0 to 1000"),
        (SCRIPT, "enabled", None, "true or false"),
        (SCRIPT, EVICT, "[1]", "at most 100 characters"),
        (SCRIPT, EVICT, "x" * 101, "at most 100 characters"),
    ],
)
def test_an_invalid_edit_is_refused_with_a_fix(job, setting, given, fix):
    with pytest.raises(Misuse, match=fix):
        parse_job_value(job, setting, given)
