"""An incident begins with its first fault or, if it has none, with the drill's alert."""

from __future__ import annotations

from drillyard.drills.rulesets.contract.tapes import TapeReader
from drillyard.model.tape import OPENED, AlertEvent


class IncidentTapeReader(TapeReader):
    def starts_incident(self, alert: AlertEvent) -> bool:
        return alert.event == OPENED


TAPE_READER = IncidentTapeReader()
