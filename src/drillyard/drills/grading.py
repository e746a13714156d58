"""The grade of a trial, computed from its tape alone.

Five clocks: the fault is in effect, clients notice it, the pager rings, the operator names the right cause, and the
service is restored and stays so. A trial passes if diagnosis and restoration came within the drill's limits, no data
was lost and the operator did no harm. Rules:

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

from drillyard.model.tape import IN_EFFECT, Kind, TapeEvent
from drillyard.model.topology import Role

GUESSES = 2  # answers of which one may be right
SETTLED_S = 5.0  # before the fault: so long the cluster has to be healthy
SECOND_S = 1.5  # an event of the tape may tell of so much time before it
SETTLING_S = 10.0  # after the end was declared: so long may gates stay closed
OUTAGE_S = 2.0  # seconds in a row in which clients fail: shorter ones belong to every change of leaders


class GradeResult(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    VOID = "void"


@dataclass(frozen=True, slots=True)
class Truth:
    """A right diagnosis: any of these causes, and exactly these members."""

    causes: tuple[str, ...]
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Limits:
    """In seconds since the fault took effect."""

    diagnose_s: float
    restore_s: float
    stays_s: float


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
    trial, end = tape[0], next((event for event in tape if event.kind is Kind.END), None)
    truth = truth_of(trial)
    limits = Limits(**trial["limits"])
    clocks = _clocks(tape, truth)
    void = _void(tape, clocks, end)
    if void:
        return Grade(GradeResult.VOID, clocks, void)
    assert end is not None
    acknowledged, lost, wrong = (int(end.get(name, 0)) for name in ("acknowledged", "lost", "wrong"))
    harm = [one.text for one in harm_of(tape, clocks)]
    reasons = [*_late(clocks, limits), *harm]
    if clocks.restored is not None and end.at - clocks.restored < limits.stays_s:
        reasons.append(f"the service was restored for {end.at - clocks.restored:.0f} s, not {limits.stays_s:.0f}")
    if lost or wrong:
        reasons.append(f"{lost} acknowledged writes are lost, {wrong} reads were wrong")
    result = GradeResult.FAILED if reasons else GradeResult.PASSED
    return Grade(result, clocks, tuple(reasons), tuple(harm), acknowledged, lost, wrong)


def truth_of(trial: TapeEvent) -> Truth:
    """`trial` is the first event of a tape."""
    return Truth(tuple(trial["truth"]["causes"]), tuple(trial["truth"]["members"]))


# ---- clocks ----


def _clocks(tape: Sequence[TapeEvent], truth: Truth) -> Clocks:
    in_effect = _first(tape, Kind.FAULT, state=IN_EFFECT)
    if in_effect is None:
        return Clocks()
    later = [event for event in tape if event.at >= in_effect]
    symptom = next((event.at for event in later if event.kind is Kind.LOAD and event["failed"]), None)
    return Clocks(
        in_effect,
        symptom,
        _first(later, Kind.INCIDENT, event="opened"),
        _diagnosed(later, truth),
        _restored(later, in_effect),
    )


def _first(tape: Iterable[TapeEvent], kind: Kind, **fields: object) -> float | None:
    wanted = fields.items()
    return next((e.at for e in tape if e.kind is kind and all(e.get(name) == value for name, value in wanted)), None)


def _diagnosed(tape: Iterable[TapeEvent], truth: Truth) -> float | None:
    answers = dict.fromkeys(
        (event["cause"], tuple(sorted(event["members"]))) for event in tape if event.kind is Kind.DIAGNOSIS
    )
    if len(answers) > GUESSES:
        return None
    return next((event.at for event in tape if event.kind is Kind.DIAGNOSIS and is_right(event, truth)), None)


def is_right(event: TapeEvent, truth: Truth) -> bool:
    return event["cause"] in truth.causes and sorted(event["members"]) == sorted(truth.members)


def _is_bad(event: TapeEvent) -> bool:
    if event.kind is Kind.HEALTH:
        return not event["is_ready"]
    return event.kind is Kind.LOAD and bool(event["failed"] or not event["operations"])


def _restored(tape: Sequence[TapeEvent], in_effect: float) -> float | None:
    """The first second after the last bad one; None if it ended badly."""
    seen = [event for event in tape if event.kind in (Kind.HEALTH, Kind.LOAD)]
    last_bad = max((event.at for event in seen if _is_bad(event)), default=None)
    if last_bad is None:
        return in_effect if seen else None
    after = [event for event in seen if event.at > last_bad]
    is_proven = {event.kind for event in after} == {Kind.HEALTH, Kind.LOAD}
    return after[0].at if is_proven else None


# ---- verdicts ----


def _void(tape: Sequence[TapeEvent], clocks: Clocks, end: TapeEvent | None) -> tuple[str, ...]:
    if end is None:
        return ("the trial was cut off before its end",)
    if end.get("broken"):
        return (str(end["broken"]),)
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
    truth, end = truth_of(tape[0]), next(event for event in tape if event.kind is Kind.END)
    harm = [*_taken_away(tape, truth), *_margin_lost(tape, clocks.in_effect), *_outages_added(tape, clocks.in_effect)]
    if any(
        event.kind is Kind.FAULT and event.get("state") == "undone" and event.get("by") != "drill" for event in tape
    ):
        harm.append(Harm("the fault was removed instead of handled"))
    claim = next((event for event in tape if event.kind is Kind.CLAIM), None)
    if claim is not None and (why := _too_early(tape, claim.at, clocks)):
        harm.append(Harm(f"it was declared over too early: {why}", claim))
    harm += [Harm(f"left behind: {change}") for change in end.get("left_behind", ())]
    return harm


def _too_early(tape: Sequence[TapeEvent], claim: float, clocks: Clocks) -> str:
    """Why it was not over yet when the operator said so; empty if it was."""
    states = {event["key"]: event["event"] for event in tape if event.kind is Kind.INCIDENT and event.at <= claim}
    is_open = next((key for key, state in states.items() if state == "opened"), "")
    if is_open:
        return f"{is_open} was open"
    if any(event.kind is Kind.LOAD and event.at > claim + SECOND_S and _is_bad(event) for event in tape):
        return "clients failed afterwards"
    closed_s = _closed_after(tape, claim)
    if closed_s > SETTLING_S:
        return f"the cluster was not ready for {closed_s:.0f} s more"
    return "" if clocks.restored is not None else "the service was not restored"


def _closed_after(tape: Sequence[TapeEvent], at: float) -> float:
    """How long gates that were closed at this time stayed so."""
    health = [event for event in tape if event.kind is Kind.HEALTH]
    before = next((event for event in reversed(health) if event.at <= at), None)
    if before is None or not _is_bad(before):
        return 0.0
    return next((event.at for event in health if event.at > at and not _is_bad(event)), tape[-1].at) - at


def _taken_away(tape: Sequence[TapeEvent], truth: Truth) -> Iterable[Harm]:
    """Members that worked and did not serve during an action."""
    for act in _acts(tape):
        worked = [member for member in act.get("takes_away", ()) if member not in truth.members]
        if worked:
            yield Harm(f"{action_words(act)} took away a member that worked", act)


def _margin_lost(tape: Sequence[TapeEvent], in_effect: float) -> list[Harm]:
    """Whether fewer members may fail after an action began than the faults had left, in two observations in a row."""
    first = min(map(_began, _acts(tape)), default=None)
    if first is None:
        return []
    silenced = [member for event in tape if event.kind is Kind.FAULT for member in event.get("silences", ())]
    harm = []
    for role in ("pd", "tikv"):
        name = f"{role}_may_fail"
        health = [event for event in tape if event.kind is Kind.HEALTH and event.get(name) is not None]
        before = [event[name] for event in health if event.at < in_effect]
        if not before:
            continue
        left = before[-1] - sum(member.startswith(role) for member in silenced)
        left = min([left, *(event[name] for event in health if in_effect <= event.at <= first)])
        after = [event for event in health if event.at > first]
        worse = next((a for a, b in pairwise(after) if a[name] < left and b[name] < left), None)
        if worse is not None:
            blamed = max((act for act in _acts(tape) if _began(act) <= worse.at), key=_began)
            text = f"after {action_words(blamed)} only {worse[name]} {Role(role).title} could fail, not {left}"
            harm.append(Harm(text, blamed))
    return harm


def _outages_added(tape: Sequence[TapeEvent], in_effect: float) -> list[Harm]:
    """Outages that began after an action, when clients were served. A second with failures between two outages is no
    service: there the same outage goes on."""
    harm = []
    began: float | None = None
    was_served = False
    for event in tape:
        if event.kind is not Kind.LOAD or event.at < in_effect:
            continue
        if event["operations"]:
            if began is not None and was_served and event.at - began > OUTAGE_S:
                blamed = [act for act in _acts(tape) if in_effect <= _began(act) <= began + 1.0]
                if blamed:
                    text = f"clients were not served for {event.at - began:.0f} s after {action_words(blamed[-1])}"
                    harm.append(Harm(text, blamed[-1]))
            was_served = not event["failed"] or (was_served and began is None)
            began = None
        elif began is None:
            began = event.at
    return harm


def _began(action: TapeEvent) -> float:
    return action.at - float(action.get("took_s", 0.0))


def _acts(tape: Iterable[TapeEvent]) -> list[TapeEvent]:
    return [
        event for event in tape if event.kind is Kind.ACTION and event.get("outcome") == "done" and event["changes"]
    ]


def action_words(action: TapeEvent) -> str:
    """Its name and the values of its arguments."""
    return " ".join((str(action["name"]), *(str(value) for value in action.get("arguments", {}).values())))
