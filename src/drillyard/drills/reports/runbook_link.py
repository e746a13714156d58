"""Point from a trial's result to its drill's page in the runbook."""

from __future__ import annotations

from drillyard.drills.grading.history import TrialHistory
from drillyard.model.tape import EndEvent, TrialEvent

RUNBOOK_SUITE = "oncall"


def has_runbook_page(header: TrialEvent) -> bool:
    """A user's drill belongs to no suite, so it has no page even if it has the name of a built-in drill."""
    return header.suite.partition(" ")[0] == RUNBOOK_SUITE


def runbook_command(history: TrialHistory) -> str:
    """Return the command that prints the drill's page, or "" if there is none or the trial has not ended."""
    is_shown = has_runbook_page(history.header) and history.first_event(EndEvent) is not None
    return f"drillyard drill runbook {history.header.drill}" if is_shown else ""
