"""The scheduling steps that PD sends to a store, and the result of validating a leaderless peer with PD."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from drillyard.emulator.raft.types import ChangeKind
from drillyard.emulator.store.region import Epoch, Peer, PeerChange, Region, SplitIds


class ChangePeers(Struct, frozen=True):
    changes: tuple[PeerChange, ...]

    def __str__(self) -> str:
        words = {ChangeKind.ADD_VOTER: "add voter", ChangeKind.ADD_LEARNER: "add learner", ChangeKind.REMOVE: "remove"}
        named = [f"{words[change.kind]} {change.peer.id} on store {change.peer.store_id}" for change in self.changes]
        return ", ".join(named) or "leave the joint state"


class TransferLeader(Struct, frozen=True):
    to: Peer

    def __str__(self) -> str:
        return f"transfer leadership to {self.to.id} on store {self.to.store_id}"


class Split(Struct, frozen=True):
    """A scheduling step that splits the region. Without `parts` (the new ids from PD), the split is only validated."""

    keys: tuple[bytes, ...]
    parts: tuple[SplitIds, ...] = ()

    def __str__(self) -> str:
        return f"split at {', '.join(key.hex().upper() for key in self.keys) or 'some key'}"


class Merge(Struct, frozen=True):
    """A scheduling step that merges the region into `target`, provided that the target's epoch has not changed."""

    target: Region

    def __str__(self) -> str:
        return f"merge into region {self.target.id}"


class UnsupportedStep(Struct, frozen=True):
    """A PD scheduling step that the store recognises but does not implement."""

    name: str

    def __str__(self) -> str:
        return self.name


class RegionStep(Struct, frozen=True):
    """A PD scheduling step, with the region, epoch and peer that it is addressed to."""

    region_id: int
    epoch: Epoch
    peer_id: int
    action: ChangePeers | TransferLeader | Split | Merge | UnsupportedStep


class PeerValidity(Enum):
    """The result of validating a leaderless peer with PD. The values are TiKV's metric labels."""

    VALID = "peer valid"
    STALE = "peer stale"
    EPOCH_ERROR = "region epoch error"
    UNKNOWN = "region not found"
