"""A store's input and output types: request contexts, outcomes, Raft envelopes and work for the I/O layer."""

from __future__ import annotations

from msgspec import Struct, field

from drillyard.emulator.raft.types import HardState, Message, Ready, Uint
from drillyard.emulator.store.commands import SwapResult, WriteApplied
from drillyard.emulator.store.errors import RegionError
from drillyard.emulator.store.region import Epoch, Peer, Region
from drillyard.emulator.store.transactions import TxnCommandResult


class RequestContext(Struct, frozen=True):
    """The region, peer and store that a request is addressed to."""

    region_id: int
    version: int
    peer_id: int
    store_id: int
    term: int = 0


class ReadPermit(Struct, frozen=True):
    """Permission to read the region's key range. The caller must read, or take a snapshot, immediately."""

    region: Region
    index: int = 0  # the read index; any replica that has applied the log this far may serve the request


Outcome = WriteApplied | SwapResult | TxnCommandResult | ReadPermit | RegionError
TicketOutcome = tuple[object, Outcome]


class Envelope(Struct, frozen=True, array_like=True, tag=1):
    """A Raft message together with its region, sender and recipient.

    An envelope without a message tells the recipient that it has been removed from the region as of `epoch`.

    - `region` is set on snapshots, and holds the region's metadata at the time of the snapshot.
    - `range` is set on messages that may create a replica on the receiving store.
    - `rest` marks a heartbeat as a hibernation request, or a heartbeat reply as its acknowledgement.
    """

    region_id: Uint
    epoch: Epoch
    sender: Peer
    to: Peer
    message: Message | None
    region: Region | None = None
    range: tuple[bytes, bytes] | None = None
    rest: bool = False


class PendingMerge(Struct, frozen=True):
    """The state of a source region that has applied PrepareMerge and is waiting for the merge to commit."""

    target: Region  # the target must still have this epoch when the merge commits
    min_index: int  # every peer has all log entries before this index
    index: int  # index of the PrepareMerge entry


class NewReplica(Struct, frozen=True):
    """A replica created by a split, with its initial Raft state.

    If the store already had an uninitialised peer of the region, `state` preserves that peer's term and vote.
    """

    region: Region
    peer_id: int
    state: HardState


class RegionReady(Struct):
    """The work that the I/O layer must do for one region.

    Write these in the same batch as the user data:

    - `ready`, if set, to the Raft log, and the `applied` index.
    - The region's metadata, including `merging`, if `has_record` is set.
    - The initial state of each region that a split has created (`made`; see `initial_raft_state`).
    - A tombstone for each (region, peer id) in `merged`. Delete their logs but keep their data.
    - A tombstone for this region if `destroyed` is set. Delete both its log and its data.

    Send `messages` immediately, and take the `snapshots` right after writing the batch. Once the batch is durable,
    send `deferred` and call `Store.on_persisted`. If `install` is set, install the received snapshot and call
    `Store.on_snapshot_installed` instead.
    """

    region: Region
    peer_id: int
    ready: Ready | None = None
    has_record: bool = False
    applied: int = 0
    compact_to: int = 0
    messages: tuple[Envelope, ...] = ()
    deferred: tuple[Envelope, ...] = ()
    snapshots: tuple[Envelope, ...] = ()
    made: tuple[NewReplica, ...] = ()
    merged: tuple[tuple[Region, int], ...] = ()
    merging: PendingMerge | None = None
    is_new: bool = False  # the region's initial state must be written first
    install: bool = False
    destroyed: bool = False
    has_reads: bool = False  # some of the outcomes may be `ReadPermit`


class RegionReport(Struct, frozen=True):
    """The contents of a region heartbeat, which the leader sends to PD."""

    region: Region
    leader: Peer
    term: int
    down: tuple[tuple[Peer, int], ...]  # (peer, seconds since last contact)
    pending: tuple[Peer, ...]
    written_bytes: int
    written_keys: int
    size: int
    keys: int


class Outbox(Struct):
    """Output that a store's replicas accumulate until the I/O layer collects it."""

    answers: list[TicketOutcome] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    reports_due: set[int] = field(default_factory=set)
    tombstones: dict[int, int] = field(default_factory=dict)

    def can_create_peer(self, region_id: int, peer_id: int) -> bool:
        return peer_id > self.tombstones.get(region_id, 0)
