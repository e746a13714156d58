"""Explain a trial's score and what was charged, in the same words for the terminal and the HTML report."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading import Grade
from drillyard.drills.rulesets.contract.reports import Reporter
from drillyard.model.drill_expectations import OPEN_INCIDENT_COST, OPEN_REQUEST_COST

FAILED_SCORE = "A failed trial scores 0, whatever its cost."


def format_score(score: float) -> str:
    return f"{score:.3f}"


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


def score_lines(grade: Grade, reporter: Reporter) -> Iterator[str]:
    """Yield the score and its explanation, or nothing for a void trial."""
    if grade.score is not None:
        yield f"score: {format_score(grade.score)}"
        yield f"  {reporter.explain_score(grade)}"
        yield from (f"  {name:10} {amount:>9}  {meaning}" for name, amount, meaning in charge_rows(grade))
