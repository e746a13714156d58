"""A ruleset's parts of the terminal and HTML reports. Its `reports.py` has a `REPORTER`, which must be pure."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable

from drillyard.drills.grading import Grade
from drillyard.drills.reports.plots import Axis
from drillyard.drills.reports.score_text import ScoreArithmetic
from drillyard.drills.reports.trial_view import TrialReportView
from drillyard.drills.rulesets.registry import entry_for
from drillyard.html.markup import Html
from drillyard.model.drill_expectations import GradingCriteria
from drillyard.model.tape import FaultEvent


class Reporter(ABC):
    @abstractmethod
    def describe_outcome(self, trial: TrialReportView) -> Iterable[str]:
        """Say what happened in a trial that is not void, and what it cost the clients. Backticks mark code."""

    @abstractmethod
    def explain_score(self, grade: Grade) -> ScoreArithmetic:
        """Show how the score follows from the result and the charges."""

    # ---- The terminal ----

    shows_load_changes = True  # print a line when operations start or stop failing
    shows_open_incidents = False  # tell a person when an alert opens or closes an incident

    @abstractmethod
    def format_event_time(self, at: float) -> str:
        """Format a time on the trial's clock for the start of a line."""

    @abstractmethod
    def verdict_lines(self, trial: TrialReportView) -> Iterable[str]:
        """Say what the operator got right and wrong in a trial that is not void, with every reason for a failure."""

    # ---- The HTML report ----

    @abstractmethod
    def headline(self, trial: TrialReportView, who: str) -> str:
        """Say how the operator `who` did in a trial that is not void."""

    @abstractmethod
    def estimate_person_score(self, trial: TrialReportView) -> str:
        """Say what a prompt person can expect to score in a trial that is not void."""

    def render_summary(self, trial: TrialReportView) -> Iterable[Html]:
        """Render what comes between the headline and the score, for a trial that is not void."""
        return ()

    @abstractmethod
    def render_explanation(self, trial: TrialReportView) -> tuple[str, Html]:
        """Return the title and the body of the section that says what had to be done."""

    @abstractmethod
    def render_timeline_rows(self, trial: TrialReportView, axis: Axis) -> Iterable[Html]:
        """Render the rows that show the operator's progress."""

    def timeline_note(self, trial: TrialReportView) -> str:
        return ""

    @abstractmethod
    def time_origin(self, trial: TrialReportView) -> str:
        """Name the moment from which relative times are measured, such as "the fault"."""

    @abstractmethod
    def format_relative_time(self, trial: TrialReportView, at: float) -> str: ...

    def infer_fault_end(self, trial: TrialReportView, fault: FaultEvent) -> float | None:
        """Return when a fault ended whose end is not on the tape, or None if it lasted."""
        return None


def reporter_for(criteria: GradingCriteria | None) -> Reporter:
    reporter: Reporter = entry_for(criteria).module("reports").REPORTER
    return reporter


def reporter_of(trial: TrialReportView) -> Reporter:
    return reporter_for(trial.header.expected)
