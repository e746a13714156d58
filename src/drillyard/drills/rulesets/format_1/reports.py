"""Report a format 1 drill like an incident."""

from __future__ import annotations

from drillyard.drills.reports.trial_view import TrialReportView
from drillyard.drills.rulesets.incident.reports import IncidentReporter
from drillyard.model.tape import DONE, FaultEvent


class FirstFormatReporter(IncidentReporter):
    shows_open_incidents = True  # there is no resolution, so a person's task is to finish once no incident is open

    def infer_fault_end(self, trial: TrialReportView, fault: FaultEvent) -> float | None:
        """Tapes of format 1 record no repairs, so assume that it was the last change before the service recovered."""
        restored = trial.grade.clocks.restored
        if trial.header.expected is not None or not trial.history.criteria.goal.ready or restored is None:
            return None
        changes = [
            change.at
            for change in trial.history.mutating_actions
            if change.outcome == DONE and fault.at < change.began <= restored
        ]
        return max(changes, default=max(restored, fault.at))


REPORTER = FirstFormatReporter()
