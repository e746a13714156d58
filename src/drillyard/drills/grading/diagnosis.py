"""The diagnosis: the operator's set of (cause, subject) against the truth, and its closing answer.

Rules: answers add up. A later answer for a subject replaces the earlier one. An answer without a subject is about the
cluster; it is not wrong if its cause is true of some member. Causes that no evidence tells apart count as one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from drillyard.drills.grading.history import TrialHistory
from drillyard.model.expected import TrueCause
from drillyard.model.tape import DiagnosisEvent, ResolutionEvent, all_of, first_of

CLUSTER = ""  # the subject of an answer that names none
_SAME = {"crashed": "killed", "low-space": "disk-full"}

Answers = Mapping[str, str]  # the cause, by subject
Answer = tuple[str, str]  # a subject and its cause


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
    wrong = [f"{cause} {name}".strip() for name, cause in answers if not is_true(cause, name, truth)]
    missing = (
        [] if all(one.is_optional or _is_named(one, answers) for one in truth) else ["the right cause was not named"]
    )
    return [*missing, *([f"wrong in the diagnosis: {', '.join(wrong)}"] if wrong else [])]


def _history(course: TrialHistory) -> list[tuple[float, list[Answer]]]:
    """A true answer stays beside a later one for its subject that is true, too."""
    found: list[tuple[float, list[Answer]]] = [(course.began or 0.0, [])]
    for at, answers in answers_over_time(all_of(course.tape, DiagnosisEvent)):
        right = {name for name, cause in answers.items() if is_true(cause, name, course.truth)}
        kept = [(name, cause) for name, cause in found[-1][1] if name in right and is_true(cause, name, course.truth)]
        found.append((at, list(dict.fromkeys([*kept, *answers.items()]))))
    return found


def right_since(course: TrialHistory) -> float | None:
    """Since when the answers have been right, up to the end."""
    since = None
    for at, answers in _history(course):
        since = None if _problems(answers, course.truth) else at if since is None else since
    return since


def _wrong_answers(course: TrialHistory) -> list[str]:
    """Why the diagnosis does not pass, apart from the closing answer."""
    since, limit_s = right_since(course), course.limits.diagnose_s
    if since is None:
        return _problems(_history(course)[-1][1], course.truth)
    took_s = since - (course.began or 0.0)
    return [f"the right cause was named after {took_s:.1f} s, and not within {limit_s:.0f} s"] * (took_s > limit_s)


def mistakes(course: TrialHistory) -> list[str]:
    found, claim, right = _wrong_answers(course), first_of(course.tape, ResolutionEvent), course.expected.closings
    if right and claim is None:
        found.append("there was no closing answer")
    elif right and claim is not None and claim.closing not in right:
        found.append(f"the closing answer was {claim.closing}, not {' or '.join(right)}")
    return found
