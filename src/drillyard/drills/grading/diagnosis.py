"""Diagnosis score: compare the submitted causes and resolution with those that the drill expects.

The operator can submit several (cause, subject) pairs. A later answer for a subject replaces the earlier answer. An
answer without a subject applies to the cluster, and is not wrong if its cause is true of any member. Causes that the
evidence cannot distinguish are treated as equal.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from drillyard.drills.grading.history import TrialHistory
from drillyard.model.expected import TrueCause
from drillyard.model.tape import DiagnosisEvent, ResolutionEvent, all_of, first_of

CLUSTER = ""  # subject for answers about the cluster as a whole
_SAME = {"crashed": "killed", "low-space": "disk-full"}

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


def is_true(cause: str, subject: str, truth: Sequence[TrueCause]) -> bool:
    return any(_has(one, cause) and subject in (*one.subjects, *one.may_name, CLUSTER) for one in truth)


def _has(true: TrueCause, cause: str) -> bool:
    return _SAME.get(cause, cause) in (_SAME.get(one, one) for one in true.causes)


def _is_named(true: TrueCause, answers: Sequence[Answer]) -> bool:
    named = {subject for subject, cause in answers if _has(true, cause)}
    return named >= set(true.subjects) if true.subjects else not named.isdisjoint((*true.may_name, CLUSTER))


def _problems(answers: Sequence[Answer], truth: Sequence[TrueCause]) -> list[str]:
    wrong = [
        f"{cause} on {name}" if name else cause.strip() for name, cause in answers if not is_true(cause, name, truth)
    ]
    missing = (
        [] if all(one.is_optional or _is_named(one, answers) for one in truth) else ["A true cause was not identified."]
    )
    return [*missing, *([f"Incorrect diagnosis: {', '.join(wrong)}."] if wrong else [])]


def _history(course: TrialHistory) -> list[tuple[float, list[Answer]]]:
    """Return the answers in force after each submission, with the submission time.

    If a correct answer is followed by another correct answer for the same subject, both are kept.
    """
    found: list[tuple[float, list[Answer]]] = [(course.began or 0.0, [])]
    for at, answers in answers_over_time(all_of(course.tape, DiagnosisEvent)):
        right = {name for name, cause in answers.items() if is_true(cause, name, course.truth)}
        kept = [(name, cause) for name, cause in found[-1][1] if name in right and is_true(cause, name, course.truth)]
        found.append((at, list(dict.fromkeys([*kept, *answers.items()]))))
    return found


def right_since(course: TrialHistory) -> float | None:
    """Return the time from which the diagnosis stayed correct, or None if the final diagnosis is wrong."""
    since = None
    for at, answers in _history(course):
        since = None if _problems(answers, course.truth) else at if since is None else since
    return since


def _wrong_answers(course: TrialHistory) -> list[str]:
    """Return the reasons why the submitted causes fail: missing, incorrect or too late."""
    since, limit_s = right_since(course), course.limits.diagnose_s
    if since is None:
        return _problems(_history(course)[-1][1], course.truth)
    took_s = since - (course.began or 0.0)
    return [f"The correct diagnosis took {took_s:.1f} s, but the limit is {limit_s:g} s."] * (took_s > limit_s)


def mistakes(course: TrialHistory) -> list[str]:
    found, claim, right = _wrong_answers(course), first_of(course.tape, ResolutionEvent), course.expected.closings
    if right and claim is None:
        found.append("No resolution was submitted.")
    elif right and claim is not None and claim.closing not in right:
        found.append(f"The resolution was {claim.closing}, but should have been {' or '.join(right)}.")
    return found
