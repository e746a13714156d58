"""The wanted load, as a value that is sent to the load's process. PURE."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any, cast

from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import Duration, Size, byte_count, seconds, timeout
from drillyard.load.properties import BANK, WORKLOADS, BadPlan, WorkloadProperties, core
from drillyard.model.topology import TopologyProblem

MOST_ACCOUNTS = 10_000
_PROPERTIES = {  # the fields that are another way to give a property of YCSB
    "keys": "recordcount",
    "rate": "target",
    "threads": "threadcount",
    "duration_s": "maxexecutiontime",
    "operations": "operationcount",
    "distribution": "requestdistribution",
}


@dataclass(frozen=True, slots=True)
class LoadPlan:
    """A load: YCSB's workload `a` to `f`, or `bank`.

    With `rate`, operations start at fixed times, and each is measured from the time at which it was to start, so a
    cluster that stalls is seen to be slow for as long as it stalls. Without it, each of `threads` clients starts an
    operation when its last one has ended. A stall then delays few operations, which hides its length ("coordinated
    omission").
    With both, at most `threads` operations are under way, and the others are late.

    Without a limit in time or operations the load runs until it is stopped. `keys` are records, or the bank's accounts.
    """

    workload: str = "a"
    rate: float | None = None
    threads: int | None = None
    duration_s: Duration | None = None
    operations: int | None = None
    keys: int | None = None
    value_bytes: Size | None = None
    distribution: str | None = None
    seed: int = 1
    timeout_s: Duration = 5.0  # of one operation, its repetitions included
    fill: bool = True  # write all records first; without it those that are there are used
    properties: Mapping[str, str] = field(default_factory=dict)  # of YCSB, over those of the workload
    history: str | None = None  # the file to keep the history in; a temporary one if left out

    def __post_init__(self) -> None:
        """Texts with units become numbers."""
        for name, read in (("duration_s", seconds), ("timeout_s", timeout), ("value_bytes", byte_count)):
            if not isinstance(given := getattr(self, name), int | float | None):
                try:
                    object.__setattr__(self, name, read(given))
                except BadInput as error:
                    raise BadPlan([TopologyProblem(name, error.problem, error.fix)]) from None

    def core(self) -> tuple[WorkloadProperties, tuple[str, ...]]:
        """YCSB's properties of this plan, and the names of those without effect. Raises `BadPlan`."""
        problems = []
        if self.workload not in WORKLOADS:
            problems.append(
                TopologyProblem(
                    "workload", f"there is no workload {self.workload!r}", "use a to f, bank, or a property file"
                )
            )
        if not cast(float, self.timeout_s) > 0:
            problems.append(TopologyProblem("timeout", "it is not above 0", "give seconds"))
        if problems:
            raise BadPlan(problems)
        given = {name: getattr(self, name) for name in _PROPERTIES}
        properties = {**WORKLOADS[self.workload], **self.properties}
        properties |= {_PROPERTIES[name]: str(value) for name, value in given.items() if value is not None}
        if self.value_bytes is not None:
            properties |= {"fieldcount": "1", "fieldlength": str(self.value_bytes)}
        found, idle = core(properties)
        if self.workload == BANK and not 2 <= found.count <= MOST_ACCOUNTS:
            fix = f"use 2 to {MOST_ACCOUNTS}"
            raise BadPlan([TopologyProblem("keys", f"a bank cannot have {found.count} accounts", fix)])
        return found, idle

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> LoadPlan:
        document: dict[str, Any] = json.loads(text)
        known = {each.name for each in fields(cls)}
        unknown = sorted(set(document) - known)
        if unknown:
            raise BadPlan(
                [
                    TopologyProblem(name, "a plan has no such field", f"use {', '.join(sorted(known))}")
                    for name in unknown
                ]
            )
        return cls(**document)
