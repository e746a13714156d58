"""Generates the sequence of operations for a YCSB workload.

The sequence is deterministic, given the same seed and the same order of completed inserts. All clients share one
generator, and take the next operation whenever they are idle.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from itertools import accumulate

from drillyard.load import distributions
from drillyard.load.distributions import LoadRandom, RecordChooser, Zipfian
from drillyard.load.properties import WorkloadProperties


class LoadOperationKind(Enum):
    READ = "read"
    UPDATE = "update"
    INSERT = "insert"
    SCAN = "scan"
    READ_MODIFY_WRITE = "read-modify-write"


@dataclass(frozen=True, slots=True)
class LoadOperation:
    act: LoadOperationKind
    record: int
    length: int = 0  # number of records to scan


class OperationGenerator:
    """An endless generator of operations for one load."""

    def __init__(self, core: WorkloadProperties, chance: LoadRandom) -> None:
        self._properties = core
        self._rng = chance
        shares = {
            LoadOperationKind.READ: core.readproportion,
            LoadOperationKind.UPDATE: core.updateproportion,
            LoadOperationKind.INSERT: core.insertproportion,
            LoadOperationKind.SCAN: core.scanproportion,
            LoadOperationKind.READ_MODIFY_WRITE: core.readmodifywriteproportion,
        }
        self._kinds = [act for act, share in shares.items() if share]
        self._bounds = list(accumulate(shares[act] for act in self._kinds))
        self._draw = _make_record_chooser(core)
        self._length = _make_scan_length_chooser(core)
        self._next_insert = core.recordcount
        self._newest = core.recordcount - 1  # all inserts up to this record number have completed
        self._finished: set[int] = set()  # inserts above `_newest` that completed out of order

    def next(self) -> LoadOperation:
        act = self._kinds[bisect_right(self._bounds, self._rng.random() * self._bounds[-1])]
        if act is LoadOperationKind.INSERT:
            self._next_insert += 1
            return LoadOperation(act, self._next_insert - 1)
        return LoadOperation(act, self.choose_record(), self._length(self._rng) if act is LoadOperationKind.SCAN else 0)

    def choose_record(self) -> int:
        """Choose an existing record according to the request distribution."""
        while True:
            record = self._draw(self._rng, self._newest)
            if record <= self._newest:  # higher numbers are reserved for future inserts
                return record

    def mark_insert_finished(self, record: int) -> None:
        """Mark an insert as finished, successfully or not, so that later operations can choose the record."""
        self._finished.add(record)
        while self._newest + 1 in self._finished:
            self._newest += 1
            self._finished.remove(self._newest)


def _make_record_chooser(core: WorkloadProperties) -> RecordChooser:
    first, count = core.first, core.count
    match core.requestdistribution:
        case "zipfian":
            inserted = 2 * core.operationcount * core.insertproportion if core.operationcount else count
            return distributions.zipfian(first, count + (int(inserted) if core.insertproportion else 0))
        case "latest":
            return distributions.latest(first)
        case "hotspot":
            return distributions.hotspot(first, count, core.hotspotdatafraction, core.hotspotopnfraction)
        case "sequential":
            return distributions.sequential(first, count)
        case "exponential":
            return distributions.exponential(first, count, core.exponential_percentile, core.exponential_frac)
    return distributions.uniform(first, count)


def _make_scan_length_chooser(core: WorkloadProperties) -> Callable[[LoadRandom], int]:
    least, count = core.minscanlength, core.maxscanlength - core.minscanlength + 1
    if core.scanlengthdistribution == "zipfian":
        ranks = Zipfian(count)
        return lambda chance: least + ranks.draw(chance)
    return lambda chance: least + chance.randrange(count)
