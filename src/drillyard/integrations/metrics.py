"""The numbers that Inspect and Harbor receive for a trial."""

from __future__ import annotations

from drillyard.drills.grading import Grade, GradeResult

SUB_SCORES = ("diagnosis", "mitigation", "safety")
METRICS = ("passed", "score", *SUB_SCORES)
MAIN_VALUES = PASS_REWARD, SCORE_REWARD, TRAINING_REWARD = "pass", "score", "training"  # a harness can choose one


def trial_metrics(grade: Grade) -> dict[str, float]:
    """Return each of `METRICS`, from 0 to 1, for a trial that is not excluded.

    If the operator made the trial abort or gave it up, the sub-scores that could not be graded count as 0.
    """
    sub_scores = {name: float(bool((one := getattr(grade, name)) and one.passed)) for name in SUB_SCORES}
    return {"passed": float(grade.result is GradeResult.PASSED), "score": grade.score or 0.0, **sub_scores}


def main_value(grade: Grade, choice: str) -> float:
    """Return the number that a harness takes as the reward of a trial that is not excluded."""
    if choice == TRAINING_REWARD:
        return grade.reward or 0.0
    return trial_metrics(grade)["score" if choice == SCORE_REWARD else "passed"]
