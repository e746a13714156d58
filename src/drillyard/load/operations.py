"""Which operation comes next in a YCSB workload. PURE.

The same seed and the same answers to `finished` give the same operations. One stream serves all clients: whichever is
free takes the next.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from itertools import accumulate

from drillyard.load import distributions
from drillyard.load.distributions import Chance, Draw, Zipfian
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
    length: int = 0  # of a scan, in records


class Operations:
    """The operations of one load, without end."""

    def __init__(self, core: WorkloadProperties, chance: Chance) -> None:
        self._core = core
        self._chance = chance
        shares = {
            LoadOperationKind.READ: core.readproportion,
            LoadOperationKind.UPDATE: core.updateproportion,
            LoadOperationKind.INSERT: core.insertproportion,
            LoadOperationKind.SCAN: core.scanproportion,
            LoadOperationKind.READ_MODIFY_WRITE: core.readmodifywriteproportion,
        }
        self._acts = [act for act, share in shares.items() if share]
        self._bounds = list(accumulate(shares[act] for act in self._acts))
        self._draw = _draw_of(core)
        self._length = _length_of(core)
        self._next_insert = core.recordcount
        self._newest = core.recordcount - 1  # up to here each insert is finished
        self._finished: set[int] = set()  # and these after it

    def next(self) -> LoadOperation:
        act = self._acts[bisect_right(self._bounds, self._chance.random() * self._bounds[-1])]
        if act is LoadOperationKind.INSERT:
            self._next_insert += 1
            return LoadOperation(act, self._next_insert - 1)
        return LoadOperation(act, self.record(), self._length(self._chance) if act is LoadOperationKind.SCAN else 0)

    def record(self) -> int:
        """A record that is there, by the distribution of the requests."""
        while True:
            record = self._draw(self._chance, self._newest)
            if record <= self._newest:  # beyond it is room for records to come
                return record

    def finished(self, record: int) -> None:
        """The insert of this record has ended, in whatever way: from now on it may be asked for."""
        self._finished.add(record)
        while self._newest + 1 in self._finished:
            self._newest += 1
            self._finished.remove(self._newest)


def _draw_of(core: WorkloadProperties) -> Draw:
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


def _length_of(core: WorkloadProperties) -> Callable[[Chance], int]:
    least, count = core.minscanlength, core.maxscanlength - core.minscanlength + 1
    if core.scanlengthdistribution == "zipfian":
        ranks = Zipfian(count)
        return lambda chance: least + ranks.draw(chance)
    return lambda chance: least + chance.randrange(count)
