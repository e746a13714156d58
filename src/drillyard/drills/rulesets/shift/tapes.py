"""A shift begins with the handover message or, if the previous shift left one behind, with a fault."""

from __future__ import annotations

from drillyard.drills.rulesets.contract.tapes import TapeReader
from drillyard.model.tape import EVENTS_FORMAT, POSTED, AlertEvent


class ShiftTapeReader(TapeReader):
    tape_format = EVENTS_FORMAT

    def starts_incident(self, alert: AlertEvent) -> bool:
        return alert.event == POSTED


TAPE_READER = ShiftTapeReader()
