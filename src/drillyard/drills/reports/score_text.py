"""Show the arithmetic behind a trial's score, in the same words for the terminal and the HTML report."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from drillyard.drills.grading import Charges
from drillyard.model.drill_expectations import OPEN_INCIDENT_COST, OPEN_REQUEST_COST


@dataclass(frozen=True, slots=True)
class ScoreTerm:
    """One line of the sum, such as "- allowance"."""

    name: str
    seconds: float
    meaning: str
    sign: str = "+"

    @property
    def amount(self) -> str:
        return f"{self.seconds:.2f} s"


@dataclass(frozen=True, slots=True)
class ScoreArithmetic:
    conclusion: str  # a sentence that says how the score follows from the terms
    terms: tuple[ScoreTerm, ...] = ()


FAILED_SCORE = ScoreArithmetic("A failed trial scores 0, whatever its cost.")


def format_score(score: float) -> str:
    return f"{score:.3f}"


def overrun_terms(charges: Charges) -> tuple[ScoreTerm, ...]:
    """Return the terms that lead to the cost above the allowance."""
    goal = f"{OPEN_INCIDENT_COST} for each second until the goal was met ({OPEN_REQUEST_COST} for a change request)"
    allowance = "what a prompt and careful response may cost" if charges.allowance_s else "this trial has none"
    return (
        ScoreTerm("requests", charges.requests_s, "each bad second, weighted by the share that failed or was slow", ""),
        ScoreTerm("time taken", charges.goal_s, goal),
        ScoreTerm("allowance", charges.allowance_s, allowance, "-"),
        ScoreTerm("overrun", charges.overrun_s, "never less than 0", "="),
    )


def priced_term(charges: Charges) -> ScoreTerm:
    return ScoreTerm("charges", charges.priced_s, "for what the operator did, as listed above")


def score_lines(score: float, arithmetic: ScoreArithmetic) -> Iterator[str]:
    yield f"score: {format_score(score)}"
    yield from (f"  {term.sign:1} {term.name:10} {term.amount:>9}  {term.meaning}" for term in arithmetic.terms)
    yield f"  {arithmetic.conclusion}"
