"""An episode begins with its first fault or its first page."""

from __future__ import annotations

from drillyard.drills.rulesets.contract.tapes import TapeReader
from drillyard.model.tape import EPISODE_FORMAT, AlertEvent


class EpisodeTapeReader(TapeReader):
    tape_format = EPISODE_FORMAT

    def starts_incident(self, alert: AlertEvent) -> bool:
        return True


TAPE_READER = EpisodeTapeReader()
