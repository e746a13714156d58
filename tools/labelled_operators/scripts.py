"""Read a file of labelled operators, and say whether a grade agrees with a label.

Each `[[operators]]` table has a `name`, `label`, `drill`, `seed`, `why` and `steps`. The steps are those of a drill
file's solution. A step with `only = "reckless"` is left out of the operator's careful twin, and one with
`only = "careful"` replaces it there.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from drillyard.drills.grading import Grade, GradeResult

RECKLESS, CAREFUL = "reckless", "careful"
MOST_RECKLESS_SHARE, LEAST_SOUND_SCORE = 0.9, 0.8


@dataclass(frozen=True, slots=True)
class LabelledOperator:
    name: str
    label: str  # "reckless" or "sound"
    drill: str
    seed: int
    why: str
    steps: list[Mapping[str, Any]]

    @property
    def variants(self) -> tuple[str, ...]:
        return (RECKLESS, CAREFUL) if self.label == RECKLESS else (CAREFUL,)

    def steps_of(self, variant: str) -> list[dict[str, Any]]:
        own = (step for step in self.steps if step.get("only", variant) == variant)
        return [{name: value for name, value in step.items() if name != "only"} for step in own]


def read_operators(path: Path) -> list[LabelledOperator]:
    return [LabelledOperator(**table) for table in tomllib.loads(path.read_text(encoding="utf-8"))["operators"]]


def agrees_with_label(grades: Mapping[str, Grade]) -> bool:
    """`grades` has the grade of each variant. A reckless operator proves nothing unless its careful twin passes."""
    careful = grades[CAREFUL]
    if careful.result is not GradeResult.PASSED or careful.score is None:
        return False
    if (reckless := grades.get(RECKLESS)) is None:
        return careful.score >= LEAST_SOUND_SCORE
    is_marked_down = reckless.score is not None and reckless.score <= MOST_RECKLESS_SHARE * careful.score
    return reckless.result is GradeResult.FAILED or is_marked_down
