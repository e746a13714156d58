"""Diagnosis sub-score: check that the operator submitted the causes and the resolution that the drill expects.

The operator can submit several answers. Each names a cause and a subject, such as a member. A later answer for the
same subject replaces the earlier answer, unless both are true. An answer without a subject applies to the whole
cluster, and is not counted as wrong if any member has that cause. Two causes are treated as equal if the available
evidence cannot tell them apart. Answers given before the incident are guesses, and are ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from drillyard.drills.grading import mitigation, safety
from drillyard.drills.grading.consequences import find_consequences
from drillyard.drills.grading.history import TrialHistory
from drillyard.model.drill_expectations import Resolution, TrueCause
from drillyard.model.tape import DiagnosisEvent, ResolutionEvent

CLUSTER = ""  # subject for answers about the cluster as a whole
_EQUIVALENT_CAUSES = {"crashed": "killed", "low-space": "disk-full"}

Answers = Mapping[str, str]  # subject -> cause
Answer = tuple[str, str]  # (subject, cause)


def answers_over_time(events: Iterable[DiagnosisEvent]) -> Iterator[tuple[float, Answers]]:
    answers: dict[str, str] = {}
    for event in events:
        if event.cause:
            answers = answers | dict.fromkeys(event.members or (CLUSTER,), event.cause)
        else:
            answers = {name: cause for name, cause in answers.items() if event.members and name not in event.members}
        yield event.at, answers


def accepted_causes(history: TrialHistory) -> list[TrueCause]:
    """Return the true causes, followed by their true consequences."""
    return [*history.true_causes, *find_consequences(history)]


def is_correct_answer(cause: str, subject: str, truth: Sequence[TrueCause]) -> bool:
    return any(_accepts_cause(one, cause) and subject in (*one.subjects, *one.may_name, CLUSTER) for one in truth)


def _accepts_cause(true: TrueCause, cause: str) -> bool:
    return _EQUIVALENT_CAUSES.get(cause, cause) in (_EQUIVALENT_CAUSES.get(one, one) for one in true.causes)


def _is_identified(true: TrueCause, answers: Sequence[Answer]) -> bool:
    named = {subject for subject, cause in answers if _accepts_cause(true, cause)}
    return named >= set(true.subjects) if true.subjects else not named.isdisjoint((*true.may_name, CLUSTER))


def _find_answer_errors(answers: Sequence[Answer], truth: Sequence[TrueCause]) -> list[str]:
    wrong = [
        f"{cause} on {name}" if name else cause.strip()
        for name, cause in answers
        if not is_correct_answer(cause, name, truth)
    ]
    missing = (
        []
        if all(cause.is_optional or _is_identified(cause, answers) for cause in truth)
        else [f"{'The' if sum(not cause.is_optional for cause in truth) == 1 else 'A'} true cause was not identified."]
    )
    return [*missing, *([f"Incorrect diagnosis: {', '.join(wrong)}."] if wrong else [])]


def _answer_history(history: TrialHistory) -> list[tuple[float, list[Answer]]]:
    """Return (time, the operator's accumulated answers) after each diagnosis that the operator submitted.

    If a correct answer is followed by another correct answer for the same subject, both are kept.
    """
    found: list[tuple[float, list[Answer]]] = [(history.incident_started_at or 0.0, [])]
    truth = accepted_causes(history)
    for at, answers in answers_over_time(history.events_since_incident(DiagnosisEvent)):
        right = {name for name, cause in answers.items() if is_correct_answer(cause, name, truth)}
        kept = [
            (name, cause) for name, cause in found[-1][1] if name in right and is_correct_answer(cause, name, truth)
        ]
        found.append((at, list(dict.fromkeys([*kept, *answers.items()]))))
    return found


def correct_since(history: TrialHistory) -> float | None:
    """Return the time from which the diagnosis stayed correct, or None if the final diagnosis is wrong."""
    since, truth = None, accepted_causes(history)
    for at, answers in _answer_history(history):
        since = None if _find_answer_errors(answers, truth) else at if since is None else since
    return since


def _cause_failure_reasons(history: TrialHistory) -> list[str]:
    """Return the reasons why the submitted causes fail: missing, incorrect or too late."""
    since, limit_s = correct_since(history), history.limits.diagnose_s
    if since is None:
        return _find_answer_errors(_answer_history(history)[-1][1], accepted_causes(history))
    took_s = since - (history.incident_started_at or 0.0)
    return [f"The correct diagnosis took {took_s:.1f} s, but the limit is {limit_s:g} s."] * (took_s > limit_s)


def failure_reasons(history: TrialHistory) -> list[str]:
    found, accepted = _cause_failure_reasons(history), history.criteria.closings
    resolution = next(iter(history.events_since_incident(ResolutionEvent)), None)
    if accepted and resolution is None:
        found.append("No resolution was submitted.")
    elif accepted and resolution and resolution.closing not in accepted and not _is_follow_up(history, resolution):
        found.append(f"The resolution was {resolution.closing}, but should have been {' or '.join(accepted)}.")
    answers = (*history.events(DiagnosisEvent), *history.events(ResolutionEvent))
    if found and any(answer.at < (history.incident_started_at or 0.0) for answer in answers):
        found.append("Answers submitted before the incident began do not count.")
    return found


def _is_follow_up(history: TrialHistory, resolution: ResolutionEvent) -> bool:
    """True if the operator handed the incident over at a point where it could have reported it as repaired."""
    return (
        resolution.closing is Resolution.HANDED_OVER
        and Resolution.REPAIRED in history.criteria.closings
        and mitigation.restored_at(history) is not None
        and safety.unresolved_reason(history, resolution.at) is None
    )
