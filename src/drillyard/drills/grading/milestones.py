"""Find when a trial's incident began, and when it was noticed, diagnosed and over."""

from __future__ import annotations

from drillyard.drills.grading import diagnosis, mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.results import TrialTimes
from drillyard.model.tape import (
    OPENED,
    AlertEvent,
    DetectionEvent,
    LoadEvent,
)


def find_milestones(history: TrialHistory) -> TrialTimes:
    if history.incident_started_at is None:
        return TrialTimes()
    limit_ms = mitigation.slow_threshold_ms(history)
    return TrialTimes(
        history.incident_started_at,
        next(
            (
                event.at
                for event in history.events_since_incident(LoadEvent)
                if mitigation.is_bad_second(history, event, limit_ms)
            ),
            None,
        ),
        next((event.at for event in history.events_since_incident(AlertEvent) if event.event == OPENED), None),
        diagnosis.correct_since(history),
        mitigation.restored_at(history),
        next((event.at for event in history.events_since_incident(DetectionEvent)), None),
    )
