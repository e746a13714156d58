"""Region errors: the reasons why a store cannot serve a request. Each class matches a field of errorpb.Error.

Clients rely on the guarantees of each error. `NotLeader` means that nothing was proposed. `StaleCommand` means that
the command may or may not be applied, and so does `RegionNotFound` if the replica was destroyed during the request.
The I/O layer converts these classes to protobuf.
"""

from __future__ import annotations

from msgspec import Struct

from drillyard.emulator.store.region import Peer, Region


class NotLeader(Struct, frozen=True):
    region_id: int
    leader: Peer | None = None


class RegionNotFound(Struct, frozen=True):
    region_id: int


class RegionNotInitialized(Struct, frozen=True):
    region_id: int


class KeyNotInRegion(Struct, frozen=True):
    key: bytes
    region: Region


class EpochNotMatch(Struct, frozen=True):
    regions: tuple[Region, ...]


class StaleCommand(Struct, frozen=True):
    pass


class StoreNotMatch(Struct, frozen=True):
    asked: int
    actual: int


class MismatchPeerId(Struct, frozen=True):
    asked: int
    actual: int


class ServerIsBusy(Struct, frozen=True):
    reason: str
    backoff_ms: int = 0


class RaftEntryTooLarge(Struct, frozen=True):
    region_id: int
    size: int


class ProposalInMergingMode(Struct, frozen=True):
    region_id: int


class ReadIndexNotReady(Struct, frozen=True):
    region_id: int
    reason: str


class DataIsNotReady(Struct, frozen=True):
    """A stale read was rejected because its timestamp is above the follower's safe timestamp."""

    region_id: int
    peer_id: int
    safe_ts: int


class DiskFull(Struct, frozen=True):
    store_id: int
    reason: str


class RecoveryInProgress(Struct, frozen=True):
    """The replica is a force leader in an unsafe recovery, or is about to become one."""

    region_id: int


RegionError = (
    NotLeader
    | RegionNotFound
    | RegionNotInitialized
    | KeyNotInRegion
    | EpochNotMatch
    | StaleCommand
    | StoreNotMatch
    | MismatchPeerId
    | ServerIsBusy
    | RaftEntryTooLarge
    | ProposalInMergingMode
    | ReadIndexNotReady
    | DataIsNotReady
    | DiskFull
    | RecoveryInProgress
)
