"""Grade a format 1 drill like an incident, except that its alerts are the watcher's and not the drill's own."""

from __future__ import annotations

from drillyard.actions import effects
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.incident.grading import IncidentGrader
from drillyard.model.state import keys
from drillyard.model.tape import OPENED


class FirstFormatGrader(IncidentGrader):
    # The file does not allow a stop explicitly, as a format 2 file may for a later step of the repair.
    lapsing_verbs = (*IncidentGrader.lapsing_verbs, effects.STOP)

    def is_staged(self, history: TrialHistory) -> bool:
        return True

    def was_repaired(self, history: TrialHistory, at: float) -> bool:
        return False

    def has_alert_cleared(self, history: TrialHistory, at: float) -> bool:
        return False

    def alert_blocking_resolution(self, history: TrialHistory, at: float) -> str:
        alerts = keys.ALERT.by_name(history.states.at(at))
        return next((alert for alert, value in alerts.items() if value == OPENED), "")


GRADER = FirstFormatGrader()
