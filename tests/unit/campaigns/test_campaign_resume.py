"""Tests that resuming or merging a campaign never loses a trial or counts it twice."""

import random
from collections import Counter

import pytest
from made_campaigns import files_of, new_passes, plan_of, run
from msgspec import structs

from drillyard.campaigns.folder import CampaignFolder
from drillyard.campaigns.merging import summarise
from drillyard.campaigns.process import TrialLost
from drillyard.campaigns.records import RESULT
from drillyard.campaigns.reports.exports import summary_to_json
from drillyard.errors import Busy, Misuse, RuntimeRefusal


class SimulatedCrash(Exception):
    pass


def report(*folders):
    found = summary_to_json(summarise(folders))
    return found | {"left_out": 0, "trials": [one | {"tape": None} for one in found["trials"]]}


def by_seed(job):
    return files_of(
        job, random.Random(f"{job.operator.label} {job.drill.name} {job.round}").choice([True, False, None])
    )


@pytest.mark.parametrize("seed", range(8))
def test_run_resumes_after_crash_at_any_write(seed, tmp_path, monkeypatch):
    chance, ends = random.Random(seed), 0

    def fsync(descriptor):
        if chance.random() < 0.15:
            raise SimulatedCrash

    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    expected = report(run(tmp_path / "whole", plan_of(), by_seed))
    monkeypatch.setattr("os.fsync", fsync)
    while True:
        try:
            run(tmp_path / "cut", plan_of(), by_seed)
            break
        except SimulatedCrash:
            ends += 1
    assert ends
    assert report(tmp_path / "cut") == expected


def test_a_void_trial_is_repeated_twice_and_each_attempt_is_shown(tmp_path):
    tried = Counter()

    def attempt(job):
        tried[job.drill.name] += 1
        if job.drill.name == "d1" and tried["d1"] == 1:
            raise TrialLost("the trial process was killed by signal 9")
        return files_of(job, None if job.drill.name == "d0" else job.drill.name == "d1")

    for _ in range(2):
        run(tmp_path, plan_of(["new"], trials=1), attempt)
    assert tried == {"d0": 3, "d1": 2, "d2": 1}
    found = report(tmp_path)
    assert [found["operators"][0][name] for name in ("passed", "counted", "void")] == [1, 2, 1]
    shown = [(one["drill"], one["is_repeated"]) for one in found["void_attempts"]]
    assert shown == [("d0", True), ("d0", True), ("d0", False), ("d1", True)]


def test_a_deterministic_void_trial_is_not_repeated(tmp_path):
    for _ in range(2):
        run(tmp_path, plan_of(["new"], 1, 1), lambda job: files_of(job, None, is_deterministic=True))
    assert [one["attempts"] for one in report(tmp_path)["trials"]] == [1]


def test_repeated_launch_failures_abort_run_without_using_up_trials(tmp_path):
    def attempt(job):
        raise TrialLost("No space left on device")

    with pytest.raises(RuntimeRefusal, match="5 trials in a row could not run: No space"):
        run(tmp_path, plan_of(), attempt)
    assert [one["counted"] for one in report(run(tmp_path, plan_of()))["operators"]] == [6, 6]


def test_results_no_longer_in_plan_are_counted_as_excluded(tmp_path):
    run(tmp_path, plan_of())
    assert summarise([run(tmp_path, plan_of(seed=2))]).left_out == 6


def test_more_trials_and_another_operator_run_only_what_is_new(tmp_path):
    ran = []
    run(tmp_path, plan_of(["new"], trials=1))
    run(tmp_path, plan_of(trials=2), lambda job: ran.append((job.operator.label, job.round)) or new_passes(job))
    assert Counter(ran) == {("old", 1): 3, ("old", 2): 3, ("new", 2): 3}
    assert report(tmp_path) == report(run(tmp_path / "whole", plan_of(trials=2)))


def test_merged_shards_match_unsharded_run(tmp_path):
    whole = run(tmp_path / "whole", plan_of(), by_seed)
    shards = [run(tmp_path / str(shard), plan_of(), by_seed, (shard, 3)) for shard in (1, 2, 3)]
    assert report(*shards) == report(whole) == report(whole, *shards, whole)
    assert summarise([whole, *shards]).left_out == 12
    assert len(report(*shards[:2])["missing"]) == 4


PLAN = plan_of()
CHANGED = {
    "a different runtime": structs.replace(PLAN, terms=structs.replace(PLAN.terms, runtime="local")),
    "a different version of the drill d0": structs.replace(PLAN, drills=(structs.replace(PLAN.drills[0], hash="x"),)),
    "a different command": structs.replace(PLAN, operators=(structs.replace(PLAN.operators[0], run="rules"),)),
}


@pytest.mark.parametrize("why", CHANGED)
def test_results_that_cannot_be_compared_are_not_mixed(why, tmp_path):
    before = report(run(tmp_path / "a", PLAN))
    with pytest.raises(Misuse, match=why):
        run(tmp_path / "a", CHANGED[why])
    assert report(tmp_path / "a") == before
    with pytest.raises(Misuse, match=why):
        report(tmp_path / "a", run(tmp_path / "b", CHANGED[why]))


def test_concurrent_run_in_same_folder_is_rejected(tmp_path):
    with CampaignFolder(tmp_path).lock_shard(1, 1), pytest.raises(Busy, match="already running"):
        run(tmp_path, PLAN)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda text: text[:50], "remove"),
        (lambda text: "[]", "remove"),
        (lambda text: text.replace('"format":1', '"format":2'), "use the version"),
    ],
)
def test_damaged_or_newer_result_is_rejected_with_its_path(change, words, tmp_path):
    path = next(run(tmp_path, PLAN).rglob(RESULT))
    path.write_text(change(path.read_text()))
    with pytest.raises(Misuse, match=words) as refused:
        report(tmp_path)
    assert str(path) in refused.value.problem
