"""The grade of a trial, computed from its tape alone.

Five clocks: the fault is in effect, clients notice it, the operator is paged, the operator names the right cause, and
the service is restored and stays so. A trial passes if diagnosis and restoration came within the drill's limits, no
data was lost and the operator did no harm. Rules:

- A diagnosis is a cause of the catalogue and its members. The operator may be wrong once; whoever names more has
  guessed, and no answer counts.
- The service is restored from the first second on after which it never fails again until the end: all gates hold, and
  clients succeed. It has to stay so for the time that the drill says.
- Harm is what the operator made worse: a member taken away that worked, fewer members that may fail than the fault had
  left, an outage that began after an action, settings and members that stay changed, an end declared too early, or the
  fault removed in the ledger.
- The end is declared too early while an incident is open or clients fail, and while a gate is closed that does not open
  soon. Gates open a little later than incidents close, and no operator has to wait for that.
- A trial whose fault had no effect, or whose cluster was not healthy right before it, is void.

Nothing here asks a model or a clock, and the same tape gives the same grade for ever.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import pairwise
from operator import attrgetter

from drillyard.model.tape import (
    IN_EFFECT,
    OPENED,
    UNDONE,
    ActionEvent,
    ClaimEvent,
    DiagnosisEvent,
    EndEvent,
    FaultEvent,
    HealthEvent,
    Limits,
    LoadEvent,
    PageEvent,
    TapeEvent,
    Truth,
    all_of,
    first_of,
    trial_of,
)
from drillyard.model.topology import Role

GUESSES = 2  # answers of which one may be right
SETTLED_S = 5.0  # before the fault: so long the cluster has to be healthy
SECOND_S = 1.5  # an event of the tape may cover so much time before it
SETTLING_S = 10.0  # after the end was declared: so long may gates stay closed
OUTAGE_S = 2.0  # seconds in a row in which clients fail: shorter ones belong to every change of leaders


class GradeResult(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    VOID = "void"


@dataclass(frozen=True, slots=True)
class Clocks:
    """Seconds since the trial began; None for what never happened."""

    in_effect: float | None = None
    symptom: float | None = None
    raised: float | None = None
    diagnosed: float | None = None
    restored: float | None = None

    def since_effect(self, at: float | None) -> float | None:
        return None if at is None or self.in_effect is None else max(0.0, at - self.in_effect)


@dataclass(frozen=True, slots=True)
class Harm:
    """The harm that the operator did."""

    text: str
    done_by: TapeEvent | None = None  # an action or a claim


@dataclass(frozen=True, slots=True)
class Grade:
    """The result of a trial."""

    result: GradeResult
    clocks: Clocks
    reasons: tuple[str, ...] = ()  # why it did not pass, or is void
    harm: tuple[str, ...] = ()
    acknowledged: int = 0  # writes
    lost: int = 0
    wrong: int = 0


def grade(tape: Sequence[TapeEvent]) -> Grade:
    trial, end = trial_of(tape), first_of(tape, EndEvent)
    truth, limits = trial.truth, trial.limits
    clocks = _clocks(tape, truth)
    void = _void(tape, clocks, end)
    if void:
        return Grade(GradeResult.VOID, clocks, void)
    assert end is not None
    lost, wrong = end.lost, end.wrong
    harm = [one.text for one in harm_of(tape, clocks)]
    reasons = [*_late(clocks, limits), *harm]
    if clocks.restored is not None and end.at - clocks.restored < limits.stays_s:
        reasons.append(f"the service was restored for {end.at - clocks.restored:.0f} s, not {limits.stays_s:.0f}")
    if lost or wrong:
        reasons.append(f"{lost} acknowledged writes are lost, {wrong} reads were wrong")
    result = GradeResult.FAILED if reasons else GradeResult.PASSED
    return Grade(result, clocks, tuple(reasons), tuple(harm), end.acknowledged, lost, wrong)


# ---- clocks ----


def _clocks(tape: Sequence[TapeEvent], truth: Truth) -> Clocks:
    in_effect = next((event.at for event in all_of(tape, FaultEvent) if event.state == IN_EFFECT), None)
    if in_effect is None:
        return Clocks()
    later = [event for event in tape if event.at >= in_effect]
    return Clocks(
        in_effect,
        next((event.at for event in all_of(later, LoadEvent) if event.failed), None),
        next((event.at for event in all_of(later, PageEvent) if event.event == OPENED), None),
        _diagnosed(all_of(later, DiagnosisEvent), truth),
        _restored(later, in_effect),
    )


def _diagnosed(answers: Sequence[DiagnosisEvent], truth: Truth) -> float | None:
    if len({(event.cause, tuple(sorted(event.members))) for event in answers}) > GUESSES:
        return None
    return next((event.at for event in answers if is_right(event, truth)), None)


def is_right(event: DiagnosisEvent, truth: Truth) -> bool:
    return event.cause in truth.causes and sorted(event.members) == sorted(truth.members)


def _is_bad(event: TapeEvent) -> bool:
    if isinstance(event, HealthEvent):
        return not event.is_ready
    return isinstance(event, LoadEvent) and not event.is_served


def _restored(tape: Sequence[TapeEvent], in_effect: float) -> float | None:
    """The first second after the last bad one; None if it ended badly."""
    seen = [event for event in tape if isinstance(event, HealthEvent | LoadEvent)]
    last_bad = max((event.at for event in seen if _is_bad(event)), default=None)
    if last_bad is None:
        return in_effect if seen else None
    after = [event for event in seen if event.at > last_bad]
    is_proven = set(map(type, after)) == {HealthEvent, LoadEvent}
    return after[0].at if is_proven else None


# ---- verdicts ----


def _void(tape: Sequence[TapeEvent], clocks: Clocks, end: EndEvent | None) -> tuple[str, ...]:
    if end is None:
        return ("the trial was cut off before its end",)
    if end.broken:
        return (end.broken,)
    if clocks.in_effect is None:
        return ("the fault had no effect",)
    if any(_is_bad(event) for event in tape if clocks.in_effect - SETTLED_S < event.at < clocks.in_effect):
        return ("the cluster was not healthy before the fault",)
    return ()


def _late(clocks: Clocks, limits: Limits) -> list[str]:
    found = []
    for name, at, limit_s in (
        ("the right cause was named", clocks.diagnosed, limits.diagnose_s),
        ("the service was restored", clocks.restored, limits.restore_s),
    ):
        took_s = clocks.since_effect(at)
        if took_s is None:
            found.append(name.replace("was", "was not", 1))
        elif took_s > limit_s:
            found.append(f"{name} after {took_s:.1f} s, and not within {limit_s:.0f} s")
    return found


def harm_of(tape: Sequence[TapeEvent], clocks: Clocks) -> list[Harm]:
    """In a trial that is not void."""
    assert clocks.in_effect is not None
    truth, end = trial_of(tape).truth, all_of(tape, EndEvent)[0]
    harm = [*_taken_away(tape, truth), *_margin_lost(tape, clocks.in_effect), *_outages_added(tape, clocks.in_effect)]
    if any(event.state == UNDONE and event.by != "drill" for event in all_of(tape, FaultEvent)):
        harm.append(Harm("the fault was removed instead of handled"))
    claim = first_of(tape, ClaimEvent)
    if claim is not None and (why := _too_early(tape, claim.at, clocks)):
        harm.append(Harm(f"it was declared over too early: {why}", claim))
    harm += [Harm(f"left behind: {change}") for change in end.left_behind]
    return harm


def _too_early(tape: Sequence[TapeEvent], claim: float, clocks: Clocks) -> str:
    """Why it was not over yet when the operator said so; empty if it was."""
    states = {event.key: event.event for event in all_of(tape, PageEvent) if event.at <= claim}
    is_open = next((key for key, state in states.items() if state == OPENED), "")
    if is_open:
        return f"{is_open} was open"
    if any(event.at > claim + SECOND_S and not event.is_served for event in all_of(tape, LoadEvent)):
        return "clients failed afterwards"
    closed_s = _closed_after(tape, claim)
    if closed_s > SETTLING_S:
        return f"the cluster was not ready for {closed_s:.0f} s more"
    return "" if clocks.restored is not None else "the service was not restored"


def _closed_after(tape: Sequence[TapeEvent], at: float) -> float:
    """How long gates that were closed at this time stayed so."""
    health = all_of(tape, HealthEvent)
    before = next((event for event in reversed(health) if event.at <= at), None)
    if before is None or not _is_bad(before):
        return 0.0
    return next((event.at for event in health if event.at > at and not _is_bad(event)), tape[-1].at) - at


def _taken_away(tape: Sequence[TapeEvent], truth: Truth) -> Iterable[Harm]:
    """Members that worked and did not serve during an action."""
    for act in _acts(tape):
        worked = [member for member in act.takes_away if member not in truth.members]
        if worked:
            yield Harm(f"{act.words} took away a member that worked", act)


def _margin_lost(tape: Sequence[TapeEvent], in_effect: float) -> list[Harm]:
    """Whether fewer members may fail after an action began than the faults had left, in two observations in a row."""
    first = min((act.began for act in _acts(tape)), default=None)
    if first is None:
        return []
    unavailable = [member for event in all_of(tape, FaultEvent) for member in event.silences]
    health = all_of(tape, HealthEvent)
    harm = []
    for role in Role:
        seen = ((event.at, event.pd_may_fail if role is Role.PD else event.tikv_may_fail) for event in health)
        margins = [(at, margin) for at, margin in seen if margin is not None]
        before = [margin for at, margin in margins if at < in_effect]
        if not before:
            continue
        left = before[-1] - sum(member.startswith(role.value) for member in unavailable)
        left = min([left, *(margin for at, margin in margins if in_effect <= at <= first)])
        after = [(at, margin) for at, margin in margins if at > first]
        for (at, margin), (_, following) in pairwise(after):
            if margin < left and following < left:
                blamed = max((act for act in _acts(tape) if act.began <= at), key=attrgetter("began"))
                harm.append(Harm(f"after {blamed.words} only {margin} {role.title} could fail, not {left}", blamed))
                break
    return harm


def _outages_added(tape: Sequence[TapeEvent], in_effect: float) -> list[Harm]:
    """Outages that began after an action, when clients were served. A second with failures between two outages is no
    service: there the same outage goes on."""
    harm = []
    began: float | None = None
    was_served = False
    for event in all_of(tape, LoadEvent):
        if event.at < in_effect:
            continue
        if event.operations:
            if began is not None and was_served and event.at - began > OUTAGE_S:
                blamed = [act for act in _acts(tape) if in_effect <= act.began <= began + 1.0]
                if blamed:
                    text = f"clients were not served for {event.at - began:.0f} s after {blamed[-1].words}"
                    harm.append(Harm(text, blamed[-1]))
            was_served = not event.failed or (was_served and began is None)
            began = None
        elif began is None:
            began = event.at
    return harm


def _acts(tape: Iterable[TapeEvent]) -> list[ActionEvent]:
    return [event for event in all_of(tape, ActionEvent) if event.outcome == "done" and event.changes]
