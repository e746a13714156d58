"""Explain a trial's score and what was charged, in the same words for the terminal and the HTML report."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading import Grade, GradeResult
from drillyard.drills.rulesets.shift import event_grades as shift_events
from drillyard.model.drill_expectations import BUDGET_S, OPEN_INCIDENT_COST, OPEN_REQUEST_COST


def format_score(score: float) -> str:
    return f"{score:.3f}"


def explain_score(grade: Grade) -> str:
    """Return a sentence that says how the score follows from the result and the charges."""
    if grade.events and grade.charges:
        handled, total = shift_events.count_events(grade.events, len(grade.harm))
        if handled and not grade.score:
            return "Destroying data or turning off the fault injection makes the score 0."
        excess_s = shift_events.excess_per_event(grade.events, grade.charges.excess_s)
        counted = f"{handled} of {total} events were handled{', counting each harm as one' if grade.harm else ''}"
        formula = f"{handled}/{total} * {BUDGET_S:g} / ({BUDGET_S:g} + {excess_s:.2f})"
        return f"{counted}. With the excess per event, the score is {formula}."
    if grade.result is not GradeResult.PASSED or grade.charges is None:
        return "A failed trial scores 0, whatever its cost."
    if not grade.charges.excess_s:
        return "The cost is within the allowance."
    formula = f"{BUDGET_S:g} / ({BUDGET_S:g} + {grade.charges.excess_s:.2f})"
    return f"The cost exceeds the allowance, so the score is {formula}."


def charge_rows(grade: Grade) -> list[tuple[str, str, str]]:
    """Return the name, the amount and the meaning of each term in the cost."""
    if (charges := grade.charges) is None:
        return []
    allowance = "the cost of a prompt and careful repair" if charges.allowance_s else "this trial has no allowance"
    goal = f"{OPEN_INCIDENT_COST} per second while the goal was not met ({OPEN_REQUEST_COST} for a requested change)"
    rows = (
        ("requests", charges.requests_s, "the failed or slow share of each second that missed the objective"),
        ("unmet goal", charges.goal_s, goal),
        ("allowance", charges.allowance_s, allowance),
        ("excess", charges.excess_s, "requests + unmet goal - allowance, at least 0"),
    )
    return [(name, f"{seconds:.2f} s", meaning) for name, seconds, meaning in rows]


def score_lines(grade: Grade) -> Iterator[str]:
    """Yield the score and its explanation, or nothing for a void trial."""
    if grade.score is not None:
        yield f"score: {format_score(grade.score)}"
        yield f"  {explain_score(grade)}"
        yield from (f"  {name:10} {amount:>9}  {meaning}" for name, amount, meaning in charge_rows(grade))
