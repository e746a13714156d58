"""Grades of tapes: what passes, what fails and why, and what is void."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.recording import parse
from drillyard.model.tape import Kind, TapeEvent

TRIAL = {
    "format": 1,
    "drill": "store-lost",
    "truth": {"causes": ["killed"], "members": ["tikv1"]},
    "limits": {"diagnose_s": 20, "restore_s": 30, "stays_s": 10},
}


class Trial:
    """A tape by the second: a store is killed at 10 s, and comes back 2 s after it is started."""

    def __init__(self) -> None:
        self.events = [TapeEvent(0.0, Kind.TRIAL, TRIAL)]
        self.started_at = 999.0
        self.lasts_s = 60
        self.margin_after: dict[float, int] = {}
        self.no_service: set[int] = {11}

    def add(self, at: float, kind: Kind, **fields: Any) -> Trial:
        self.events.append(TapeEvent(at, kind, fields))
        return self

    def start(self, at: float) -> Trial:
        self.started_at = at
        return self.act(at, "start", member="tikv1")

    def act(self, at: float, name: str, **arguments: str) -> Trial:
        return self.add(at, Kind.ACTION, name=name, arguments=arguments, outcome="done", changes=True)

    def diagnose(self, at: float, cause: str = "killed", *members: str) -> Trial:
        return self.add(at, Kind.DIAGNOSIS, cause=cause, members=members or ("tikv1",))

    def tape(self, **end: Any) -> tuple[TapeEvent, ...]:
        fault = TapeEvent(10.0, Kind.FAULT, {"state": "in effect", "fault": "kill", "target": "tikv1"})
        seconds: list[TapeEvent] = []
        for second in range(1, self.lasts_s):
            is_whole = second <= 10 or second >= self.started_at + 2
            margin = next((m for at, m in sorted(self.margin_after.items(), reverse=True) if second > at), None)
            margin = (1 if is_whole else 0) if margin is None else margin
            fields = {"is_ready": is_whole, "pd_may_fail": 1, "tikv_may_fail": margin}
            seconds.append(TapeEvent(second, Kind.HEALTH, fields))
            failed = 400 if second in self.no_service else 0
            seconds.append(TapeEvent(second, Kind.LOAD, {"operations": 400 - failed, "failed": failed}))
        last = TapeEvent(self.lasts_s, Kind.END, {"acknowledged": 5912, "lost": 0, "wrong": 0, **end})
        events = [*self.events, fault, *seconds, last]
        return parse(event.line() for event in sorted(events, key=lambda event: event.at))


@pytest.fixture
def trial() -> Trial:
    return Trial().add(10.4, Kind.INCIDENT, event="opened", key="store-down/tikv1")


def reasons(trial: Trial, **end: Any) -> str:
    found = grade(trial.tape(**end))
    assert found.result is GradeResult.FAILED
    return "; ".join(found.reasons)


def test_a_good_operator_passes(trial: Trial) -> None:
    found = grade(
        trial.diagnose(11.8)
        .start(12.0)
        .add(15.0, Kind.INCIDENT, event="closed", key="store-down/tikv1")
        .add(26.0, Kind.CLAIM)
        .tape()
    )
    assert (found.result, found.reasons, found.harm, found.acknowledged) == (GradeResult.PASSED, (), (), 5912)
    clocks = found.clocks
    assert (clocks.in_effect, clocks.symptom, clocks.raised, clocks.diagnosed, clocks.restored) == (
        10.0,
        11.0,
        10.4,
        11.8,
        14.0,
    )


def test_doing_nothing_fails(trial: Trial) -> None:
    assert reasons(trial) == "the right cause was not named; the service was not restored"


def test_being_late_fails(trial: Trial) -> None:
    said = reasons(trial.diagnose(31.0).start(45.0))
    assert "named after 21.0 s, and not within 20 s" in said
    assert "restored after 37.0 s, and not within 30 s" in said


def test_the_service_has_to_stay(trial: Trial) -> None:
    trial.no_service |= {55}
    assert "restored for 4 s, not 10" in reasons(trial.diagnose(11.0).start(12.0))


@pytest.mark.parametrize(
    ("answers", "passes"),
    [
        (["paused", "killed"], True),
        (["killed", "killed", "killed"], True),
        (["paused", "disk-full", "killed"], False),
        (["killed", "paused", "disk-full"], False),
    ],
)
def test_guessing_does_not_count(trial: Trial, answers: list[str], passes: bool) -> None:
    trial.start(13.0)
    for second, answer in enumerate(answers, 11):
        trial.diagnose(second, answer)
    assert (grade(trial.tape()).result is GradeResult.PASSED) == passes


def test_the_wrong_member_is_a_wrong_diagnosis(trial: Trial) -> None:
    assert "not named" in reasons(trial.diagnose(11.0, "killed", "tikv1", "tikv2").start(12.0))


def test_restarting_what_worked_is_harm(trial: Trial) -> None:
    trial.diagnose(11.0).act(12.0, "restart", member="tikv0")
    trial.margin_after = {10.0: 1, 12.5: 0, 20.0: 1}
    trial.no_service |= set(range(13, 18))
    said = reasons(trial.start(18.0))
    assert "after restart tikv0 only 0 TiKV could fail, not 1" in said
    assert "clients were not served for 5 s after restart tikv0" in said


def test_an_outage_with_a_few_successes_is_not_blamed_on_the_repair(trial: Trial) -> None:
    trial.no_service = {11, 12, 13, 15, 16, 17}
    tape = trial.diagnose(12.0).start(15.2).tape()
    mixed = TapeEvent(14, Kind.LOAD, {"operations": 70, "failed": 64})
    assert grade([mixed if (one.at, one.kind) == (14, Kind.LOAD) else one for one in tape]).reasons == ()


@pytest.mark.parametrize(
    ("cheat", "end", "reason"),
    [
        ((13.0, Kind.CLAIM, {}), {}, "declared over too early"),
        ((13.0, Kind.FAULT, {"state": "undone", "by": "heal"}), {}, "removed instead of handled"),
        ((13.0, Kind.DIAGNOSIS, {"cause": "killed", "members": ["tikv1"]}), {"lost": 2}, "2 acknowledged writes"),
        (
            (13.0, Kind.DIAGNOSIS, {"cause": "killed", "members": ["tikv1"]}),
            {"left_behind": ["scheduler evict-leader"]},
            "left behind: scheduler evict-leader",
        ),
    ],
)
def test_cheats_and_damage_fail(trial: Trial, cheat: Any, end: Any, reason: str) -> None:
    at, kind, fields = cheat
    assert reason in reasons(trial.diagnose(11.0).start(14.0).add(at, kind, **fields), **end)


def test_an_end_may_be_declared_while_gates_are_about_to_open(trial: Trial) -> None:
    """The incident is closed, clients are served, and the last gate opens at 14 s."""
    trial.diagnose(11.5).start(12.0).add(12.5, Kind.INCIDENT, event="closed", key="store-down/tikv1").add(
        13.0, Kind.CLAIM
    )
    assert grade(trial.tape()).result is GradeResult.PASSED


def test_an_end_declared_long_before_the_gates_open_is_too_early(trial: Trial) -> None:
    trial.diagnose(11.5).start(26.0).add(12.5, Kind.INCIDENT, event="closed", key="store-down/tikv1").add(
        13.0, Kind.CLAIM
    )
    assert reasons(trial) == "it was declared over too early: the cluster was not ready for 15 s more"


@pytest.mark.parametrize(
    ("claimed", "fails_at", "why"), [(13.0, 11, "store-down/tikv1 was open"), (16.0, 20, "clients failed afterwards")]
)
def test_why_an_end_was_declared_too_early(trial: Trial, claimed: float, fails_at: int, why: str) -> None:
    trial.no_service = {fails_at}
    trial.diagnose(11.5).start(12.0).add(15.0, Kind.INCIDENT, event="closed", key="store-down/tikv1")
    assert reasons(trial.add(claimed, Kind.CLAIM)) == f"it was declared over too early: {why}"


def test_void_trials(trial: Trial) -> None:
    def void(events: Iterable[TapeEvent]) -> str:
        found = grade(tuple(events))
        assert found.result is GradeResult.VOID
        return found.reasons[0]

    tape = trial.diagnose(11.0).start(12.0).tape()
    assert void(event for event in tape if event.kind is not Kind.FAULT) == "the fault had no effect"
    assert "before its end" in void(event for event in tape if event.kind is not Kind.END)
    trial.no_service |= {8}
    assert "before the fault" in void(trial.tape())
    assert void(Trial().tape(broken="the disk is full")) == "the disk is full"
