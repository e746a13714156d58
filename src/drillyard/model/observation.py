"""Data types for probe results and outage measurements.

Each probe produces a `Reading`, and the readings of one cycle form an immutable `Observation`. All health checks
evaluate the same observation, so they share a consistent view. A probe that gets no response records a `ProbeFailure`,
which does not by itself mean that the member is broken. Times are Unix timestamps from the local clock, supplied by
the caller.

The `probes` package collects this data, and the `health` package evaluates it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from enum import Enum, StrEnum
from typing import TypeVar

from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role, quorum


class Probe(StrEnum):
    """The kinds of probe. Those listed before `TIMESTAMPS` run once per member, and the rest run once per cluster."""

    PROCESS = "process"
    PD_MEMBERS = "pd-members"
    PD_SELF = "pd-self"
    PD_HEALTH = "pd-health"
    STORE_SELF = "store-self"
    LINKS = "links"
    SPACE = "space"
    LEADER_WRITE = "leader-write"
    PROGRESS = "progress"
    TIMESTAMPS = "timestamps"
    STORES = "stores"
    REGION_COUNT = "region-count"
    MAX_REPLICAS = "max-replicas"
    MISS_PEER = "miss-peer"
    DOWN_PEER = "down-peer"
    PENDING_PEER = "pending-peer"
    LEARNER_PEER = "learner-peer"
    DATA_PATH = "data-path"
    REGIONS = "regions"
    PLACEMENT = "placement"


EMULATOR_MARK = "drillyard"  # prefix of the git hash that emulated servers report
BAD_CERTIFICATE = "bad-certificate"  # `ProbeFailure.kind` when a member's TLS certificate is rejected
TIMED_OUT = "timed-out"  # `ProbeFailure.kind` when a member does not respond in time
SILENT_STATES = ("Disconnected", "Down")  # PD's states for a store that sends no heartbeats
LOW_SPACE = 0.2  # a store is low on space if less than this fraction of its capacity is free
# A store never counts as low on space if it has fewer than `FEW_REGIONS` regions and more than `FEW_REGIONS_SPACE`
# bytes free.
FEW_REGIONS, FEW_REGIONS_SPACE = 100, 8 << 30
AMPLE_BYTES, AMPLE_FRACTION = 32 << 30, 0.1  # free space that is well above the 5 % that TiKV reserves
REGION_CHECKS = (Probe.MISS_PEER, Probe.DOWN_PEER, Probe.PENDING_PEER, Probe.LEARNER_PEER)


@dataclass(frozen=True, slots=True)
class ExpectedCluster:
    """The members and settings that the health checks expect to find.

    `cluster_id` is None until a successful check has recorded it. A crash at or after `since` counts as a failure
    even if the member has restarted. If `since` is None, only the current process state matters.
    """

    members: tuple[DeployedMember, ...]
    cluster_id: int | None = None
    heartbeat_fresh_s: float = 20.0
    since: float | None = None
    election_s: float = 1.0  # the stores' election timeout
    may_write: bool = True  # if False, the data path probe only reads
    why_not_written: str = ""  # why writes are skipped, if the reason is not a missing permission
    is_transactional: bool = False  # the data path probe uses transactions, and no other key is written

    def member_name_at(self, address: str) -> str:
        """Return the name of the member at a client address, or the address itself if no known member has it."""
        return next((member.name for member in self.members if member.address == address), address)

    def members_with_role(self, role: Role) -> tuple[DeployedMember, ...]:
        return tuple(member for member in self.members if member.role is role)


@dataclass(frozen=True, slots=True)
class ObservedPdMember:
    """One entry of a PD's member list."""

    name: str
    client_urls: tuple[str, ...]
    version: str = ""
    git_hash: str = ""


@dataclass(frozen=True, slots=True)
class ObservedPdMembers:
    """The member list and leader that one PD reports. `leader` is empty if that PD knows of no leader."""

    cluster_id: int
    leader: str
    members: tuple[ObservedPdMember, ...]


@dataclass(frozen=True, slots=True)
class SelfReportedHealth:
    """A member's self-reported health, from PD's etcd-style /health or TiKV's /status."""

    healthy: bool
    text: str = ""


@dataclass(frozen=True, slots=True)
class ObservedPdHealth:
    """The health of each PD member according to /pd/api/v1/health."""

    healthy: tuple[tuple[str, bool], ...]


@dataclass(frozen=True, slots=True)
class ObservedTimestamps:
    """Two consecutive timestamps from PD, each as (physical milliseconds, logical counter)."""

    first: tuple[int, int]
    second: tuple[int, int]


@dataclass(frozen=True, slots=True)
class ObservedStore:
    """One entry in PD's store list. `last_heartbeat` is 0 if PD has received no heartbeat."""

    store_id: int
    address: str
    state: str
    last_heartbeat: float
    leader_count: int
    region_count: int
    version: str = ""
    git_hash: str = ""
    capacity: int = 0  # in bytes; 0 if unknown
    available: int = 0
    is_tiflash: bool = False
    learner_count: int = 0  # included in `region_count`; older PD versions report none
    used: int | None = None  # size of the store's own data, in bytes

    @property
    def name(self) -> str:
        """A fallback name derived from the store ID."""
        return f"{'tiflash' if self.is_tiflash else 'tikv'}-{self.store_id}"

    @property
    def is_leaving(self) -> bool:
        return self.state == "Offline"

    @property
    def is_tombstone(self) -> bool:
        return self.state == "Tombstone"

    @property
    def has_few_regions(self) -> bool:
        """True if PD counts the store as roomy, whatever fraction of it is free."""
        return self.region_count < FEW_REGIONS and self.available > FEW_REGIONS_SPACE

    @property
    def is_low_on_space(self) -> bool:
        """True if the store is too full for new replicas. Mirrors PD's IsLowSpace with the default low-space-ratio."""
        if not self.capacity or self.has_few_regions:
            return False
        return self.available < self.capacity * LOW_SPACE

    @property
    def has_room_to_grow(self) -> bool:
        """True if the store's data could double and still leave ample space, as on a large shared disk."""
        return self.used is not None and self.available - self.used >= max(AMPLE_BYTES, AMPLE_FRACTION * self.capacity)


@dataclass(frozen=True, slots=True)
class ObservedStores:
    stores: tuple[ObservedStore, ...]  # TiKV stores only
    tiflash: tuple[ObservedStore, ...] = ()
    evicted: tuple[int, ...] = ()  # IDs of the attached stores that went down after their leaders were evicted
    draining: tuple[int, ...] = ()  # IDs of the stores whose removal is making progress


def store_at(stores: Iterable[ObservedStore], address: str) -> ObservedStore | None:
    """Return the current store at an address, or None.

    After `drillyard replace`, PD lists both the old and the new store at the same address until the old store's
    replicas have been rebuilt. Store IDs only increase, so the current store has the highest ID.
    """
    return max((store for store in stores if store.address == address), key=lambda one: one.store_id, default=None)


@dataclass(frozen=True, slots=True)
class ObservedCount:
    """A number reported by PD: the region count, max-replicas, or the result of a region check such as `down-peer`.

    For a region check, `regions` holds the IDs of the first few affected regions. `stores` identifies the stores that
    hold the pending or down peers.
    """

    count: int
    regions: tuple[int, ...] = ()
    stores: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class ObservedPlacement:
    """Totals over all regions: the regions without a leader, and the voters that exist and that the rules require.

    `voter_counts` lists the different numbers of voters per region that the rules ask for, in ascending order.
    """

    leaderless: int
    voters: int
    wanted: int
    voter_counts: tuple[int, ...]

    @property
    def shortfall(self) -> int:
        return max(self.leaderless, self.wanted - self.voters)

    @property
    def text(self) -> str:
        return f"{self.voters} of {self.wanted} voters, regions without a leader: {self.leaderless}"


@dataclass(frozen=True, slots=True)
class ObservedDataPath:
    """The result of a write-and-read or read-only probe. `step` and `reason` are set if a request was rejected."""

    region_id: int
    store: str
    step: str = ""
    reason: str = ""
    is_disk_full: bool = False  # the store rejected the write because its disk is full


@dataclass(frozen=True, slots=True)
class ObservedProgress:
    """A region's replication progress, as seen by its leader.

    The `current` field lists the voting members that have acknowledged all committed entries. The `behind` field
    lists the other voting members.
    """

    region_id: int
    current: tuple[str, ...] = ()
    behind: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ObservedLinks:
    """One member's connectivity to the others.

    `cut` lists the members that Drillyard can reach but this member cannot. `slow` lists the members that respond too
    slowly for a Raft election to succeed.
    """

    cut: tuple[str, ...] = ()
    slow: tuple[str, ...] = ()
    is_complete: bool = True  # False if only some of the member's links were probed


@dataclass(frozen=True, slots=True)
class ObservedDiskSpace:
    """A store's available and reserved disk space, in bytes."""

    available: int
    reserved: int

    @property
    def is_full(self) -> bool:
        return self.available <= self.reserved

    @property
    def text(self) -> str:
        return f"{self.available >> 20} MiB free, {self.reserved >> 20} MiB reserved"


class PeerRole(StrEnum):
    """A peer's Raft role, as named by PD.

    During joint consensus, an incoming voter votes only in the new configuration, and a demoting voter only in the
    old.
    """

    VOTER = "Voter"
    LEARNER = "Learner"
    INCOMING_VOTER = "IncomingVoter"
    DEMOTING_VOTER = "DemotingVoter"


OLD_CONFIG_ROLES = {PeerRole.VOTER, PeerRole.DEMOTING_VOTER}
NEW_CONFIG_ROLES = {PeerRole.VOTER, PeerRole.INCOMING_VOTER}


@dataclass(frozen=True, slots=True)
class ObservedPeer:
    peer_id: int
    store_id: int
    role: PeerRole


@dataclass(frozen=True, slots=True)
class ObservedRegion:
    """A region as reported by PD. `pending` and `down` hold peer IDs.

    `leader_store` is 0 if the current PD leader has not yet received a heartbeat from the region. In that case, the
    pending and down peers are unknown.
    """

    region_id: int
    peers: tuple[ObservedPeer, ...]
    leader_store: int
    pending: tuple[int, ...] = ()
    down: tuple[int, ...] = ()

    @property
    def voters(self) -> list[ObservedPeer]:
        return [peer for peer in self.peers if peer.role is not PeerRole.LEARNER]

    @property
    def has_pending_voter(self) -> bool:
        return bool(self.pending) and any(peer.peer_id in self.pending for peer in self.voters)

    def count_voters(self, ignored_stores: Collection[int] = ()) -> int:
        """Count the voters. During joint consensus, this is the size of the smaller configuration."""
        return min(len(stores.difference(ignored_stores)) for stores in self._configurations())

    def has_quorum_without(self, store_ids: Collection[int]) -> bool:
        return all(len(stores.difference(store_ids)) >= quorum(len(stores)) for stores in self._configurations())

    def _configurations(self) -> Iterable[set[int]]:
        for roles in (OLD_CONFIG_ROLES, NEW_CONFIG_ROLES):
            yield {peer.store_id for peer in self.peers if peer.role in roles}


@dataclass(frozen=True, slots=True)
class ObservedRegions:
    """The cluster's regions in key order, up to a limit. `is_complete` is False if the list was truncated."""

    regions: tuple[ObservedRegion, ...]
    is_complete: bool = True
    without_quorum: tuple[ObservedRegion, ...] = ()  # regions beyond the limit that were found to have no quorum


Answer = (
    DeployedMember
    | ObservedPdMembers
    | SelfReportedHealth
    | ObservedPdHealth
    | ObservedTimestamps
    | ObservedStores
    | ObservedCount
    | ObservedDataPath
    | ObservedRegions
    | ObservedPlacement
    | ObservedProgress
    | ObservedLinks
    | ObservedDiskSpace
)
AnswerT = TypeVar("AnswerT", bound=Answer)


@dataclass(frozen=True, slots=True)
class ProbeFailure:
    """Why a probe failed.

    `kind` is machine-readable (refused, timed-out, status, malformed, …), and `text` is the message. For a
    cluster-wide probe, `member` is the member at which it failed.
    """

    kind: str
    text: str
    member: str = ""


_ANSWER_TYPES: dict[Probe, type] = {
    Probe.PROCESS: DeployedMember,
    Probe.PD_MEMBERS: ObservedPdMembers,
    Probe.PD_SELF: SelfReportedHealth,
    Probe.PD_HEALTH: ObservedPdHealth,
    Probe.STORE_SELF: SelfReportedHealth,
    Probe.TIMESTAMPS: ObservedTimestamps,
    Probe.STORES: ObservedStores,
    Probe.DATA_PATH: ObservedDataPath,
    Probe.REGIONS: ObservedRegions,
    Probe.PLACEMENT: ObservedPlacement,
    Probe.LINKS: ObservedLinks,
    Probe.SPACE: ObservedDiskSpace,
    Probe.LEADER_WRITE: ObservedDataPath,
    Probe.PROGRESS: ObservedProgress,
}


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of one probe of one member: either a response or a failure."""

    member: str
    probe: Probe
    asked_at: float
    answered_at: float
    answer: Answer | None = None
    failure: ProbeFailure | None = None

    def __post_init__(self) -> None:
        if (self.answer is None) == (self.failure is None):
            raise ValueError(f"a {self.probe} reading needs either an answer or a failure, but not both")
        if self.answer is not None and not isinstance(self.answer, _ANSWER_TYPES.get(self.probe, ObservedCount)):
            raise TypeError(f"{type(self.answer).__name__} is not a valid answer type for the {self.probe} probe")


@dataclass(frozen=True, slots=True)
class Observation:
    """A snapshot of the cluster: the expected members and all results from one probe cycle."""

    number: int
    at: float
    started: ExpectedCluster
    readings: tuple[Reading, ...]
    _index: dict[tuple[Probe, str], Reading] = field(init=False, repr=False, compare=False, hash=False)

    def __post_init__(self) -> None:
        index = {(reading.probe, reading.member): reading for reading in self.readings}
        object.__setattr__(self, "_index", index)

    def reading(self, probe: Probe, member: str) -> Reading | None:
        """Return the result of this probe on the member, or None if the probe was not run."""
        return self._index.get((probe, member))

    def cluster_reading(self, probe: Probe) -> Reading | None:
        """Return the result of a cluster-wide probe, regardless of which member responded."""
        for reading in self.readings:
            if reading.probe is probe:
                return reading
        return None

    def answer(self, probe: Probe, member: str, kind: type[AnswerT]) -> AnswerT | None:
        reading = self.reading(probe, member)
        return reading.answer if reading is not None and isinstance(reading.answer, kind) else None

    def cluster_answer(self, probe: Probe, kind: type[AnswerT]) -> AnswerT | None:
        reading = self.cluster_reading(probe)
        return reading.answer if reading is not None and isinstance(reading.answer, kind) else None

    def readings_for(self, *probes: Probe) -> list[Reading]:
        """Return the results of these probes on all members."""
        return [reading for reading in self.readings if reading.probe in probes]

    def answers(self, probe: Probe, kind: type[AnswerT]) -> dict[str, AnswerT]:
        """Return the successful responses to a probe, keyed by member name."""
        return {
            reading.member: reading.answer for reading in self.readings_for(probe) if isinstance(reading.answer, kind)
        }

    def store_names(self) -> dict[int, str]:
        """Map store IDs to member names, omitting stores that have been replaced."""
        stores = (self.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).stores
        current = {store.address: store.store_id for store in sorted(stores, key=lambda one: one.store_id)}
        names = {member.address: member.name for member in reversed(self.started.members)}
        kept = (store for store in stores if current[store.address] == store.store_id)
        return {store.store_id: names.get(store.address, store.address) for store in kept}

    def with_readings(self, more: Iterable[Reading]) -> Observation:
        """Return a copy of this observation with additional probe results."""
        return Observation(self.number, self.at, self.started, (*self.readings, *more))


# ---- Outage measurement ----


class AttemptKind(Enum):
    WRITE = "write"
    KNOCK = "knock"  # a write to a separate key that is never read, used to find the current leader
    READ = "read"
    TIMESTAMP = "timestamp"


class AttemptResult(Enum):
    """The outcome of an attempt: applied, definitely not applied, or unknown."""

    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Attempt:
    """One request sent to a member during an outage measurement.

    `number` is the value written, the value read (0 if the key was missing), or the timestamp received.
    """

    act: AttemptKind
    began: float
    ended: float
    result: AttemptResult
    number: int = 0
    member: str = ""


class PdChangeKind(Enum):
    """The kinds of change in PD's view that an outage measurement tracks."""

    REGION_LEADER = "region leader"
    STORE_STATE = "store state"
    PD_LEADER = "PD leader"


@dataclass(frozen=True, slots=True)
class PdChange:
    """A change in a value that PD reports, first seen at time `at`.

    `subject` is a region ID, a store's member name, or empty for a PD leader change.
    """

    at: float
    word: PdChangeKind
    subject: str
    before: str
    after: str


CONFIRM_DELETE_STEP = "read after the delete"  # identifies the last step of the probe in `ObservedDataPath.step`


def describe_failed_step(step: str) -> str:
    """Describe a failed step of the data path probe, such as "could not write a key"."""
    return "could not confirm the deletion of a key" if step == CONFIRM_DELETE_STEP else f"could not {step} a key"
