"""Builds tapes of a slow disk and its mitigation, for tests of the grader."""

from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.incident.ending import TrialActivity, is_over
from drillyard.drills.trial.tape_file import parse
from drillyard.model.drill_expectations import (
    AllowedChanges,
    GradingCriteria,
    Resolution,
    TrueCause,
)
from drillyard.model.tape import (
    ActionEvent,
    AlertEvent,
    DiagnosisEvent,
    EndEvent,
    FaultEvent,
    GroundTruth,
    HealthEvent,
    LoadEvent,
    ResolutionEvent,
    StateEvent,
    TimeLimits,
    TrialEvent,
)

MEMBERS = ("pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2")
EVICTED = "scheduler.evict-leader-scheduler.tikv1"
SLOW_DISK = GradingCriteria(
    (TrueCause(("slow-disk",), ("tikv1",)),),
    (Resolution.HANDED_OVER,),
    allowed=AllowedChanges(mitigations=("evict tikv1",)),
)


class Tape:
    """Builds a tape with one sample per second and a fault at 10 s.

    `slow`, `failing` and `closed` list the seconds with slow requests, failed requests and failed health checks.
    """

    def __init__(self, expected=SLOW_DISK, faults=(("slow-disk", "tikv1"),), truth=None):
        limits, state = TimeLimits(60, 60, 10), {f"member.{name}": "running" for name in MEMBERS}
        self.events = [TrialEvent(truth=truth or GroundTruth((), ()), limits=limits, expected=expected)]
        self.events += [StateEvent(now=state)] if expected else []
        self.events += [FaultEvent(at=10, state="in effect", fault=kind, target=target) for kind, target in faults]
        self.slow, self.failing, self.closed, self.no_quorum = (), (), (), ()
        self.healthy_ms, self.lasts_s = 8.0, 50

    def add(self, *events):
        self.events += events
        return self

    def say(self, at, cause, *members):
        return self.add(DiagnosisEvent(at=at, cause=cause, members=members))

    def act(self, at, name, outcome="done", takes_away=(), **arguments):
        fields = {"name": name, "arguments": arguments, "outcome": outcome, "takes_away": takes_away}
        return self.add(ActionEvent(at=at, changes=True, **fields))

    def change(self, at, key, was, now, by_drill=False):
        return self.add(StateEvent(at=at, now={key: now}, was={key: was}, by_drill=by_drill))

    def close(self, at, closing=Resolution.HANDED_OVER):
        return self.add(ResolutionEvent(at=at, closing=closing))

    def until(self, now, *last):
        events = [*self.events, *last]
        for at in range(1, self.lasts_s):
            failed, is_slow = 5 * (at in self.failing), at in self.slow
            times = {"p95_ms": 600.0 if is_slow else self.healthy_ms, "p50_ms": 4.0}
            if self.events[0].expected:
                times["slower_than"] = {"200": 8, "400": 8} if is_slow else {}
            events.append(LoadEvent(at=at, operations=40 - failed, failed=failed, **times))
            margin = -1 if at in self.no_quorum else 1
            events.append(HealthEvent(at=at, is_ready=at not in self.closed, pd_may_fail=1, tikv_may_fail=margin))
        return parse(event.line() for event in events if event.at <= now)

    def grade(self, **end):
        return grade(self.until(self.lasts_s, EndEvent(at=self.lasts_s, acknowledged=900, **end)))

    def is_over(self, now, **activity):
        self.lasts_s = int(now) + 1
        return is_over(TrialHistory(self.until(now)), now, TrialActivity(**activity))


def mitigated(expected=SLOW_DISK):
    tape = Tape(expected).act(20, "evict-leaders", member="tikv1").change(21, EVICTED, "absent", "on")
    tape.add(AlertEvent(at=12, event="opened", key="slow-requests"))
    tape.slow = range(11, 22)
    return tape


def solved(expected=SLOW_DISK):
    return mitigated(expected).say(19, "slow-disk", "tikv1").close(25)


def failures(tape, **end):
    """Grade the tape and return the reasons for each failed score."""
    found = tape.grade(**end)
    scores = {name: getattr(found, name) for name in ("diagnosis", "mitigation", "safety")}
    failed = {name: "; ".join(score.reasons) for name, score in scores.items() if score and not score.passed}
    assert found.result is (GradeResult.FAILED if failed else GradeResult.PASSED)
    return failed
