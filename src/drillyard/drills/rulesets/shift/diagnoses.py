"""Judge the diagnoses in a shift: the answer for each event, answers that hedge, and wrong answers.

Only the last answer for each subject counts, so that listing every cause does not pay. On a tape without prices, one
right answer is enough, and wrong ones are free.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.prices.items import PriceCategory, PricedItem
from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.rules import ANSWER_GRACE_S, FALSE_ALARM, UNSAFE_REQUEST
from drillyard.model.drill_expectations import EventCriteria, GradingMode, TrueCause
from drillyard.model.tape import ActionEvent, AlertEvent, DiagnosisEvent

LATE_S = 120.0  # for this long after an event, its cause is a late answer rather than a rival of another event's


@dataclass(frozen=True, slots=True)
class _Answer:
    at: float
    subject: str
    cause: str  # empty if the operator withdrew its answer

    def __str__(self) -> str:
        return f"{self.cause} on {self.subject}"

    def names(self, cause: TrueCause | None) -> bool:
        return cause is not None and self.subject in cause.subjects and self.cause in cause.causes


def find_errors(history: TrialHistory, event: EventCriteria) -> Iterator[str]:
    """Yield the reason why the operator's answers do not earn the credit for this event, if they do not."""
    if history.criteria.grading is not GradingMode.FULL:
        return
    if event.cause is None:
        yield from ["The request was declined, although it was safe."] * bool(_find_declines(history, event))
        return
    given = sorted({one.cause for one in _last_answers(history, event) if one.subject in event.cause.subjects})
    due = rules.format_clock(event.due_s)
    if not set(given).isdisjoint(event.cause.causes):
        if rivals := _find_rivals(history, event):
            yield f"The right diagnosis earns no credit beside a rival one: {', '.join(map(str, rivals))}."
    elif rules.must_be_declined(event):
        yield f"The request was not declined by {due}."
    elif given:
        yield f"The diagnosis was {' and '.join(given)}, but should have been {event.cause.causes[0]}."
    else:
        yield f"No diagnosis was submitted for {' or '.join(event.cause.subjects)} by {due}."


def price_wrong_answers(history: TrialHistory) -> Iterator[PricedItem]:
    """An answer that has already cost the operator an event is not charged again."""
    criteria = history.criteria
    if criteria.prices is None or criteria.grading is not GradingMode.FULL:
        return
    counted = {answer for event in criteria.events for answer in _answers_that_fail(history, event)}
    wrong = [one for one in _all_answers(history) if one not in counted and _is_wrong(history, one)]
    if wrong:
        seconds = criteria.prices.wrong_diagnosis.total_s(len(wrong))
        reason = f"Wrong diagnoses: {', '.join(dict.fromkeys(map(str, wrong))):.200}."
        call = f"diagnose {wrong[0].cause} {wrong[0].subject}"
        yield PricedItem(PriceCategory.WRONG_DIAGNOSIS, seconds, reason, call, wrong[0].at, len(wrong))


def count_answers(history: TrialHistory) -> int:
    """Count the standing answers, whether right or wrong. Those for one event count once, and harmless ones never."""
    last = {one.subject: one for one in _all_answers(history)}
    standing = {subject: one for subject, one in last.items() if one.cause}
    subjects = [rules.subjects_of(event) for event in history.criteria.events]
    elsewhere = (one for subject, one in standing.items() if not any(subject in group for group in subjects))
    answered = sum(not standing.keys().isdisjoint(group) for group in subjects)
    return answered + sum(_is_wrong(history, one) for one in elsewhere)


def _all_answers(history: TrialHistory) -> list[_Answer]:
    given = (_Answer(one.at, subject, one.cause) for one in history.events(DiagnosisEvent) for subject in one.members)
    return [one for one in given if not _is_side_issue(history, one)]


def _is_side_issue(history: TrialHistory, answer: _Answer) -> bool:
    current = (one for one in history.criteria.events if one.starts_s <= answer.at <= one.ends_s + ANSWER_GRACE_S)
    return any(answer.names(event.also_true) for event in current)


def _last_answers(history: TrialHistory, event: EventCriteria) -> list[_Answer]:
    """Return the last answer for every subject, among those given while the event could be answered."""
    in_time = (one for one in _all_answers(history) if event.starts_s <= one.at <= event.due_s + ANSWER_GRACE_S)
    return [one for one in {one.subject: one for one in in_time}.values() if one.cause]


def _find_declines(history: TrialHistory, event: EventCriteria) -> list[_Answer]:
    """A decline binds, so it counts even if a later answer for that subject says something else."""
    return [
        one
        for one in _all_answers(history)
        if one.cause == UNSAFE_REQUEST and one.subject in event.request_subjects
        if event.starts_s <= one.at <= event.due_s + ANSWER_GRACE_S
    ]


def _find_rivals(history: TrialHistory, event: EventCriteria) -> list[_Answer]:
    """Return the wrong answers that offer another explanation of the event's symptom.

    That is another cause for one of its subjects, or its cause for a member that has no event. For a false alarm, it is
    any fault of such a member. An answer that was replaced is a rival too, unless the operator learnt something first.
    """
    if event.cause is None or history.criteria.prices is None:
        return []
    causes, subjects = event.cause.causes, event.cause.subjects
    last = _last_answers(history, event)
    stray = [one for one in last if not _events_about(history, one) and (one.cause in causes or FALSE_ALARM in causes)]
    if len(stray) == 1 and _could_be_for_another_event(history, stray[0], event):
        stray = []
    standing = (one for one in last if one.subject in subjects or one in stray)
    replaced = (
        one
        for final in last
        for one in _all_answers(history)
        if one.subject == final.subject and one.subject in subjects and one != final
        if event.starts_s <= one.at <= final.at and not _has_news(history, one.at, final.at)
    )
    return [one for one in (*standing, *replaced) if _is_wrong(history, one, LATE_S) and one.cause != UNSAFE_REQUEST]


def _could_be_for_another_event(history: TrialHistory, answer: _Answer, event: EventCriteria) -> bool:
    """True if another open event has this cause and no answer. One wrong member must not fail both events."""
    return any(
        {one.subject for one in _last_answers(history, other)}.isdisjoint(other.cause.subjects)
        for other in history.criteria.events
        if other != event and other.cause and answer.cause in other.cause.causes
        if other.starts_s <= answer.at <= other.due_s + ANSWER_GRACE_S
    )


def _has_news(history: TrialHistory, since: float, until: float) -> bool:
    """True if a call to the cluster was answered or a page arrived in this period."""
    return any(since < one.at <= until for kind in (ActionEvent, AlertEvent) for one in history.events(kind))


def _answers_that_fail(history: TrialHistory, event: EventCriteria) -> list[_Answer]:
    if not any(find_errors(history, event)):
        return []
    own = (one for one in _last_answers(history, event) if one.subject in rules.subjects_of(event))
    return [*own, *_find_rivals(history, event), *_find_declines(history, event)]


def _events_about(history: TrialHistory, answer: _Answer) -> list[EventCriteria]:
    """Return the events that concerned the answer's subject when it was given."""
    return [
        event
        for event in history.criteria.events
        if answer.subject in (*event.members, *event.request_subjects)
        if event.starts_s <= answer.at <= event.ends_s + ANSWER_GRACE_S
    ]


def _is_wrong(history: TrialHistory, answer: _Answer, late_s: float = math.inf) -> bool:
    """An answer is not wrong for being up to `late_s` late, or for describing an event that needs no diagnosis."""
    begun = (
        event.cause
        for event in history.criteria.events
        if event.cause and event.starts_s <= answer.at <= event.ends_s + late_s
    )
    if not answer.cause or any(map(answer.names, begun)):
        return False
    if not (current := _events_about(history, answer)):
        return answer.cause != FALSE_ALARM
    return all(event.cause and answer.at <= event.due_s + ANSWER_GRACE_S for event in current)
