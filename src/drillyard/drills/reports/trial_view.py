"""The view of a graded trial that all sections of the HTML report share."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from drillyard.drills.grading import Grade, GradeResult, Score
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.reports.statistics import OWN_DETECTION
from drillyard.html.markup import Html, el
from drillyard.model.tape import TapeEvent, TrialEvent, find_trial_event
from drillyard.model.transcript import OperatorOutput

TONES = {GradeResult.PASSED: "good", GradeResult.FAILED: "bad", GradeResult.VOID: "warn"}
MILESTONE_LABELS = {
    "symptom": "clients first affected",
    "detected": "alert fired",
    OWN_DETECTION: "detected by the operator",
    "diagnosed": "correct diagnosis",
    "restored": "service restored",
}


@dataclass(frozen=True)
class TrialReportView:
    tape: Sequence[TapeEvent]
    grade: Grade
    output: OperatorOutput = field(default_factory=OperatorOutput)
    drill_label: str = ""  # from `label_drills`
    runbook_page: str = ""  # as Markdown, if the report is to include it

    @cached_property
    def history(self) -> TrialHistory:
        return TrialHistory(self.tape)

    @property
    def header(self) -> TrialEvent:
        return find_trial_event(self.tape)

    @property
    def drill(self) -> str:
        return self.drill_label or self.header.drill

    @property
    def operator(self) -> str:
        return self.header.operator

    @property
    def is_by_person(self) -> bool:
        return self.operator == "human"

    @property
    def scores(self) -> dict[str, Score | None]:
        return {"diagnosis": self.grade.diagnosis, "mitigation": self.grade.mitigation, "safety": self.grade.safety}


def status_label(text: str, tone: str) -> Html:
    return el("span", text, class_=f"mark {tone}")
