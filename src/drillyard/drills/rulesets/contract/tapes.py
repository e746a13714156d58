"""How a ruleset's tapes are read. Its `tapes.py` has a `TAPE_READER`, on which `TrialHistory` builds."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence

from drillyard.drills.rulesets.registry import entry_for
from drillyard.model.drill_expectations import GradingCriteria
from drillyard.model.tape import FORMAT, AlertEvent, EndEvent, FaultEvent, TimeLimits, TrialEvent


class TapeReader(ABC):
    """In these methods, `faults` are the faults that took effect."""

    tape_format = FORMAT  # the format of new tapes

    @abstractmethod
    def starts_incident(self, alert: AlertEvent) -> bool:
        """True if this alert starts the incident, unless a fault has already done so."""

    def read_criteria(self, header: TrialEvent, faults: Sequence[FaultEvent]) -> GradingCriteria:
        assert header.expected is not None
        return header.expected

    def read_limits(self, header: TrialEvent) -> TimeLimits:
        return header.limits

    def read_leftovers(self, end: EndEvent, faults: Sequence[FaultEvent]) -> Iterable[str]:
        """Describe the changes that were left behind, if the tape records them apart from the cluster state."""
        return ()


def tape_reader_for(criteria: GradingCriteria | None) -> TapeReader:
    reader: TapeReader = entry_for(criteria).module("tapes").TAPE_READER
    return reader
