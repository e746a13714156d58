"""The msgspec schema for format 2 drill files. docs/reference/drill-files.md documents each field."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field

from drillyard.drills.spec.drill import PhaseTrigger, SystemLayer
from drillyard.inputs.limits import MAX_TABLES
from drillyard.model.drill_expectations import Resolution

FORMAT = 2
MAX_REGIONS = 1000

Time = float | str  # seconds, or a duration string with a unit
Range = Annotated[list[Time], Meta(min_length=2, max_length=2)]  # [low, high], from which a random value is drawn
Tables = Meta(max_length=MAX_TABLES)
Strings = Annotated[tuple[str, ...], Tables]
Probability = Annotated[float, Meta(ge=0, le=1)]
Condition = str | int


class DrillTable(Struct, frozen=True, forbid_unknown_fields=True):
    pass


class StepTable(Struct, frozen=True):
    """A step in a drill file. Any extra fields are arguments to its action."""

    action: str = ""
    wait_s: Time = 0.0
    until: dict[str, Condition] = field(default_factory=dict)
    asks: bool = False
    chance: Probability = 1.0


Steps = Annotated[tuple[StepTable, ...], Tables]


class TrueCauseTable(DrillTable, frozen=True):
    causes: Annotated[tuple[str, ...], Meta(min_length=1, max_length=MAX_TABLES)]
    subjects: Strings | None = None  # defaults to the fault's target, if the target is a member
    may_name: Strings = ()
    optional: bool = False


class FaultTable(Struct, frozen=True):
    """A fault in a drill file. Any extra fields are options for that kind of fault."""

    kind: str
    target: str
    for_s: Time | Range | None = None
    truth: TrueCauseTable | None = None
    noise: bool = False
    victim: bool = False  # for a job: its failed and slow requests are charged to the score
    chance: Probability = 1.0


class PhaseTable(DrillTable, frozen=True):
    when: PhaseTrigger = PhaseTrigger.HEALTHY
    until: dict[str, Condition] = field(default_factory=dict)
    after_s: Time | Range = 0.0
    faults: Annotated[tuple[FaultTable, ...], Tables] = ()
    steps: Steps = ()
    regions: Annotated[int, Meta(ge=0, le=MAX_REGIONS)] = 0
    truth: TrueCauseTable | None = None  # the true cause, if the steps cause the incident


class SetupTable(DrillTable, frozen=True):
    pd: int = 3
    tikv: int = 3
    spare_tikv: Annotated[int, Meta(ge=0)] = 0
    regions: Annotated[int, Meta(ge=1, le=MAX_REGIONS)] = 16
    leader: str = ""
    labels: dict[str, dict[str, str]] = field(default_factory=dict)
    pd_settings: dict[str, Any] = field(default_factory=dict)
    tikv_settings: dict[str, Any] = field(default_factory=dict)
    notices: Annotated[int, Meta(ge=0, le=10)] = 3
    steps: Steps = ()


class LoadTable(DrillTable, frozen=True):
    workload: str = "a"
    rate: Annotated[int, Meta(ge=1)] = 25
    keys: int = 400
    value_bytes: int | str | None = None
    distribution: str = "uniform"


class AlertTable(DrillTable, frozen=True):
    key: str
    text: str
    when: dict[str, Condition] | None = None
    closes: bool = True
    clears_when: dict[str, Condition] | None = None  # the symptom is gone; empty means that clients are served


class NoticeTable(DrillTable, frozen=True):
    """A standing notice, with the rule or permission that it states."""

    text: str
    ago_s: Time = "20h"
    requires: dict[str, Condition] = field(default_factory=dict)
    protects: Strings = ()
    allows: Strings = ()


class RequestedChangeTable(DrillTable, frozen=True):
    kind: Literal["set-config", "replace-stores", "remove-stores"]
    members: Strings
    setting: str | None = None
    value: str | int | float | bool | None = None


class ObjectiveTable(DrillTable, frozen=True):
    slow_ms: Time = 200.0
    slower_by: Annotated[float, Meta(ge=1)] = 4.0
    slow_percent: Annotated[float, Meta(ge=0, le=100)] = 5.0
    most_failed: Annotated[int, Meta(ge=0)] | None = None
    holds_s: Time = 15.0
    settles_s: Time = 30.0


class GoalTable(DrillTable, frozen=True):
    ready: bool = False
    repaired: bool = False
    state: dict[str, Condition] = field(default_factory=dict)
    always: dict[str, Condition] = field(default_factory=dict)


class AllowedChangesTable(DrillTable, frozen=True):
    changes: Strings = ()
    mitigations: Strings = ()
    may_stay: Strings = ()
    with_consent: Strings = ()
    scope: Strings | None = None
    must_restore: Strings = ()


class LimitsTable(DrillTable, frozen=True):
    time_s: Time | None = None
    calls: Annotated[int, Meta(ge=1)] | None = None


class ScriptTable(DrillTable, frozen=True):
    name: str
    steps: Steps = ()
    closing: Resolution | None = None


class HardTable(DrillTable, frozen=True):
    layer: SystemLayer
    restarts: str
    watched_s: Time = 15.0
    lost_at_restart: str = ""
    goal: dict[str, Condition] = field(default_factory=dict)
    allowances_s: dict[str, Time] = field(default_factory=dict)  # the other drill's name -> the pair's allowance


class DrillFile(DrillTable, frozen=True):
    format: Literal[2]
    title: str
    closing: Annotated[tuple[Resolution, ...], Meta(min_length=1)]
    solutions: Annotated[tuple[ScriptTable, ...], Meta(min_length=1, max_length=MAX_TABLES)]
    traps: Annotated[tuple[ScriptTable, ...], Tables] = ()
    evidence: str = ""
    repair: str = ""
    source: str = ""
    request: str = ""
    change: RequestedChangeTable | None = None
    allowance_s: Time | None = None
    causes: dict[str, str] = field(default_factory=dict)
    notices: Annotated[tuple[NoticeTable, ...], Tables] = ()
    page: AlertTable | None = None
    targets: dict[str, str] = field(default_factory=dict)
    setup: SetupTable = field(default_factory=SetupTable)
    load: LoadTable = LoadTable()
    phases: Annotated[tuple[PhaseTable, ...], Tables] = ()
    truth: Annotated[tuple[TrueCauseTable, ...], Tables] = ()
    objective: ObjectiveTable = ObjectiveTable()
    goal: GoalTable = field(default_factory=GoalTable)
    allowed: AllowedChangesTable = AllowedChangesTable()
    limits: LimitsTable = LimitsTable()
    hard: HardTable | None = None


class ChangeTable(DrillTable, frozen=True):
    steps: Steps


class CombinationFile(DrillTable, frozen=True):
    format: Literal[2]
    title: str
    combines: str  # the suite from which to pick two drills: a built-in one, or a folder relative to the file
    hides: bool = False
    changes: Annotated[tuple[ChangeTable, ...], Tables] = ()
