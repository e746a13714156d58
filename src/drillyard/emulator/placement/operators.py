"""PD scheduling operators. An operator is a sequence of steps that changes one region.

An operator is built for a specific region epoch, and a region runs only one operator at a time. Each operator ends
exactly once: it succeeds, is cancelled with a reason, is replaced by an operator of higher priority, or times out.
Names, kinds and their order match PD, because users and tools read them. The `controller` module admits operators and
sends their steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum, IntFlag, StrEnum

from msgspec import Struct, field

from drillyard.emulator.placement.cluster_view import RegionView
from drillyard.emulator.placement.steps import MergeRegion, OperatorInfluence, OperatorStep, SplitRegion
from drillyard.wire import pdpb

SECOND_NS = 10**9


class OperatorKind(IntFlag):
    """Flags that describe who created a scheduling operator and what it changes.

    The lowest flag that is set determines which concurrency limit the operator counts towards.
    """

    NONE = 0
    ADMIN = 1
    MERGE = 2
    RANGE = 4
    REPLICA = 8
    SPLIT = 16
    HOT_REGION = 32
    REGION = 64
    LEADER = 128

    @property
    def text(self) -> str:
        return ",".join(
            (each.name or "").lower().replace("_", "-") for each in OperatorKind if each and each in self
        ) or ("unknown")

    @property
    def schedule_limit_kind(self) -> OperatorKind:
        return OperatorKind(int(self) & -int(self))


class OperatorPriority(IntEnum):
    """A scheduling operator's priority. A higher-priority operator replaces a running one on the same region."""

    LOW = 0
    MEDIUM = 1
    HIGH = 2
    URGENT = 3


class OperatorState(IntEnum):
    CREATED = 0
    STARTED = 1
    SUCCESS = 2
    CANCELED = 3
    REPLACED = 4
    EXPIRED = 5
    TIMEOUT = 6

    @property
    def proto_status(self) -> pdpb.OperatorStatus:
        return _PROTO_STATUSES[self]


_PROTO_STATUSES = {
    OperatorState.STARTED: pdpb.RUNNING,
    OperatorState.SUCCESS: pdpb.SUCCESS,
    OperatorState.CANCELED: pdpb.CANCEL,
    OperatorState.REPLACED: pdpb.REPLACE,
    OperatorState.EXPIRED: pdpb.TIMEOUT,
    OperatorState.TIMEOUT: pdpb.TIMEOUT,
}


class CancelReason(StrEnum):
    """The reason why a scheduling operator was cancelled."""

    REGION_NOT_FOUND = "region not found"
    EPOCH_NOT_MATCH = "epoch not match"
    ALREADY_EXIST = "already exist"
    ADMIN_STOP = "admin stop"
    TIMEOUT = "timeout"
    STALE_STATUS = "stale status"
    EXCEED_STORE_LIMIT = "exceed store limit"
    RELATED_MERGE_REGION = "related merge region"


class PlacementOperator(Struct, eq=False):
    desc: str
    brief: str
    region_id: int
    epoch: tuple[int, int]  # the region's (version, conf_ver) when the operator was built
    kind: OperatorKind
    size: int
    steps: tuple[OperatorStep, ...]
    level: OperatorPriority = OperatorPriority.MEDIUM
    created_ns: int = 0
    started_ns: int = 0
    ended_ns: int = 0
    current: int = 0
    status: OperatorState = OperatorState.CREATED
    reason: str = ""
    related: int = 0  # for a merge, the id of the other region
    timeout_ns: int = 0
    counted_as: OperatorKind = OperatorKind.NONE
    next_push_ns: int = 0
    finished_ns: list[int] = field(default_factory=list)  # completion time of each finished step

    def __post_init__(self) -> None:
        if OperatorKind.ADMIN in self.kind:
            self.level = OperatorPriority.URGENT
        self.counted_as = self.kind.schedule_limit_kind
        self.timeout_ns = self.timeout_ns or sum(step.timeout_ns(self.size) for step in self.steps)

    @property
    def current_step(self) -> OperatorStep | None:
        return self.steps[self.current] if self.current < len(self.steps) else None

    @property
    def is_merge(self) -> bool:
        return isinstance(self.steps[-1], MergeRegion)

    @property
    def duration_ns(self) -> int:
        """How long the scheduling operator ran.

        For an operator that did not succeed, only the time after its last finished step counts.
        """
        since = self.started_ns or self.created_ns
        if self.status is not OperatorState.SUCCESS and self.finished_ns:
            since = self.finished_ns[-1]
        return self.ended_ns - since

    def advance(self, region: RegionView, now_ns: int) -> OperatorStep | None:
        """Move past the finished steps and return the current step, or None if all steps are done."""
        while (step := self.current_step) is not None and step.is_finished(region):
            self.finished_ns.append(now_ns)
            self.current += 1
        return self.current_step

    def conf_ver_delta(self, region: RegionView) -> int:
        """Return how much this operator's steps, including the current step, have increased the region's conf_ver."""
        return sum(step.conf_ver_delta(region) for step in self.steps[: self.current + 1])

    def has_timed_out(self, now_ns: int) -> bool:
        return now_ns - self.started_ns > self.timeout_ns

    def add_remaining_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        for step in self.steps[self.current :]:
            if not step.is_finished(region):
                step.add_influence(influence, region)

    def add_total_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        for step in self.steps:
            step.add_influence(influence, region)


class OperatorBuildError(Exception):
    """The requested scheduling operator cannot be built. The message follows the real PD's."""


def build_split_operator(
    desc: str, region: RegionView, kind: OperatorKind, policy: pdpb.CheckPolicy, keys: Sequence[bytes]
) -> PlacementOperator:
    if region.is_joint:
        raise OperatorBuildError("cannot split region which is in joint state")
    brief = f"split: region {region.id} use policy {pdpb.CheckPolicy.Name(policy)}"
    if keys:
        brief += f" and keys [{' '.join(key.hex().upper() for key in keys)}]"
    step = SplitRegion(region.meta.start_key, region.meta.end_key, policy, tuple(keys))
    return PlacementOperator(desc, brief, region.id, region.epoch, kind | OperatorKind.SPLIT, region.size, (step,))


def build_merge_operators(
    desc: str, source: RegionView, target: RegionView, kind: OperatorKind, align: Sequence[OperatorStep]
) -> tuple[PlacementOperator, PlacementOperator]:
    """Build the source and target operators for a merge.

    The steps in `align` run first, and move the source region's peers to the target region's stores.
    """
    if source.is_joint or target.is_joint:
        raise OperatorBuildError("cannot merge regions which are in joint state")
    brief = f"merge: region {source.id} to {target.id}"
    active = MergeRegion(source.meta, target.meta, is_passive=False)
    passive = MergeRegion(source.meta, target.meta, is_passive=True)
    steps = (*align, active)
    kinds = kind | OperatorKind.MERGE
    first = PlacementOperator(desc, brief, source.id, source.epoch, kinds, source.size, steps, related=target.id)
    second = PlacementOperator(desc, brief, target.id, target.epoch, kinds, target.size, (passive,), related=source.id)
    second.timeout_ns = first.timeout_ns
    return first, second
