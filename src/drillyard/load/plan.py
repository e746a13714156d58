"""The load configuration, which is passed to the load subprocess as JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any, cast

from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import Duration, Size, parse_bytes, parse_seconds, parse_timeout
from drillyard.load.properties import BANK, WORKLOADS, BadPlan, WorkloadProperties, validate_properties
from drillyard.model.plurals import format_count
from drillyard.model.topology import TopologyProblem

MAX_ACCOUNTS = 10_000
_PROPERTIES = {  # LoadPlan field -> the YCSB property that it sets
    "keys": "recordcount",
    "rate": "target",
    "threads": "threadcount",
    "duration_s": "maxexecutiontime",
    "operations": "operationcount",
    "distribution": "requestdistribution",
}


@dataclass(frozen=True, slots=True)
class LoadPlan:
    """Configuration for a load: one of the YCSB workloads `a` to `f`, or `bank`.

    With `rate`, operations start on a fixed schedule and latency is measured from the scheduled time, so a stall is
    visible for its whole duration. Without `rate`, each of the `threads` clients starts an operation when its
    previous one finishes. A stall then delays only a few operations, which hides its length ("coordinated omission").
    With both, at most `threads` operations are in flight and the rest start late.

    Without `duration_s` or `operations`, the load runs until it is stopped. `keys` is the number of records or bank
    accounts.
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
    timeout_s: Duration = 5.0  # timeout for one operation, including retries
    fill: bool = True  # write all records first; if False, use the existing records
    properties: Mapping[str, str] = field(default_factory=dict)  # YCSB properties that override the workload's
    history: str | None = None  # path of the history file; defaults to a temporary file
    cycle_s: Duration = 0.0  # if set, the rate rises and falls around `rate` with this period

    def __post_init__(self) -> None:
        """Convert strings with units, such as "5s" or "1KB", to numbers."""
        for name, read in (
            ("duration_s", parse_seconds),
            ("timeout_s", parse_timeout),
            ("value_bytes", parse_bytes),
            ("cycle_s", parse_seconds),
        ):
            if not isinstance(given := getattr(self, name), int | float | None):
                try:
                    object.__setattr__(self, name, read(given))
                except BadInput as error:
                    raise BadPlan([TopologyProblem(name, error.problem, error.fix)]) from None

    def core(self) -> tuple[WorkloadProperties, tuple[str, ...]]:
        """Return the plan's YCSB properties and the names of ignored properties. Raises `BadPlan` if invalid."""
        problems = []
        if self.workload not in WORKLOADS:
            problems.append(
                TopologyProblem(
                    "workload",
                    f"unknown workload {self.workload!r}",
                    "use a letter from a to f, bank, or a YCSB property file",
                )
            )
        if not cast(float, self.timeout_s) > 0:
            problems.append(TopologyProblem("timeout", "must be greater than 0", "use a positive number of seconds"))
        if problems:
            raise BadPlan(problems)
        given = {name: getattr(self, name) for name in _PROPERTIES}
        properties = {**WORKLOADS[self.workload], **self.properties}
        properties |= {_PROPERTIES[name]: str(value) for name, value in given.items() if value is not None}
        if self.value_bytes is not None:
            properties |= {"fieldcount": "1", "fieldlength": str(self.value_bytes)}
        found, idle = validate_properties(properties)
        if self.workload == BANK and not 2 <= found.count <= MAX_ACCOUNTS:
            fix = f"use 2 to {MAX_ACCOUNTS} accounts"
            raise BadPlan(
                [
                    TopologyProblem(
                        "keys",
                        f"the bank workload cannot run with {format_count(found.count, 'account')}",
                        fix,
                    )
                ]
            )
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
                    TopologyProblem(name, "unknown load plan field", f"use one of: {', '.join(sorted(known))}")
                    for name in unknown
                ]
            )
        return cls(**document)
