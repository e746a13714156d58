"""Read the tapes of format 1 drills. Those that are in tape format 1 store no grading criteria and no state."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from drillyard.drills.rulesets.contract.tapes import TapeReader
from drillyard.drills.rulesets.format_1 import criteria
from drillyard.model.drill_expectations import GradingCriteria
from drillyard.model.tape import AlertEvent, EndEvent, FaultEvent, TimeLimits, TrialEvent


class FirstFormatTapeReader(TapeReader):
    def starts_incident(self, alert: AlertEvent) -> bool:
        return False  # a busy host can make the watcher raise an alert before any fault

    def read_criteria(self, header: TrialEvent, faults: Sequence[FaultEvent]) -> GradingCriteria:
        return header.expected or criteria.expectations_from_tape(header, faults)

    def read_limits(self, header: TrialEvent) -> TimeLimits:
        return header.limits if header.expected else criteria.adjust_tape_limits(header.limits)

    def read_leftovers(self, end: EndEvent, faults: Sequence[FaultEvent]) -> Iterable[str]:
        return criteria.filter_leftover_changes(end.left_behind, faults)


TAPE_READER = FirstFormatTapeReader()
