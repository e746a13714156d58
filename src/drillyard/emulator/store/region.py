"""Region metadata (key range, epoch and peers), and how splits and membership changes update it.

All values are immutable, so each change returns a new `Region`. Peer ids are never reused. The Raft configuration is
not stored but derived from the peers' roles. Keys are compared as raw bytes, and an empty end key means the end of
the key space. This module is independent of the Raft log.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.raft.types import ChangeKind, Configuration, ConfigurationChange, MemberChange, Uint
from drillyard.emulator.store.state import FAMILIES, Span


class RegionPeerRole(IntEnum):
    """A peer's role in its region. The values match metapb.PeerRole."""

    VOTER = 0
    LEARNER = 1
    INCOMING_VOTER = 2
    DEMOTING_VOTER = 3


_MASK = (1 << 64) - 1
JOINT_ROLES = frozenset({RegionPeerRole.INCOMING_VOTER, RegionPeerRole.DEMOTING_VOTER})


class Peer(Struct, frozen=True, array_like=True):
    id: Uint
    store_id: Uint
    role: RegionPeerRole = RegionPeerRole.VOTER


class Epoch(Struct, frozen=True, array_like=True, order=True):
    """A region epoch. `version` counts key range changes, and `conf_ver` counts membership changes."""

    version: Uint = 0
    conf_ver: Uint = 0


class PeerChange(Struct, frozen=True):
    kind: ChangeKind
    peer: Peer


class RegionChangeRejected(Exception):
    """Raised when a membership change or split is invalid for the region's current state."""


class Region(Struct, frozen=True):
    """A region's metadata.

    A region without peers is uninitialised, which means that its first snapshot has not arrived. Its epoch and range
    are then only hints from another peer's message.
    """

    id: int
    start: bytes = b""
    end: bytes = b""
    epoch: Epoch = Epoch()
    peers: tuple[Peer, ...] = ()
    absorbed: tuple[int, ...] = ()  # sorted ids of the regions merged into this one; ids are never reused

    @property
    def is_initialized(self) -> bool:
        return bool(self.peers)

    @property
    def is_joint(self) -> bool:
        return any(peer.role in JOINT_ROLES for peer in self.peers)

    def has_key(self, key: bytes) -> bool:
        return key >= self.start and (not self.end or key < self.end)

    def clip_range(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Return the intersection of [start, end) with the region's range.

        If the ranges do not overlap, the two returned bounds are equal.
        """
        low = max(start, self.start)
        high = min(end, self.end) if end and self.end else end or self.end
        return (low, high) if not high or low < high else (low, low)

    def overlaps(self, other: Region) -> bool:
        return (not self.end or other.start < self.end) and (not other.end or self.start < other.end)

    def peer(self, peer_id: int) -> Peer | None:
        for peer in self.peers:
            if peer.id == peer_id:
                return peer
        return None

    def peer_on(self, store_id: int) -> Peer | None:
        for peer in self.peers:
            if peer.store_id == store_id:
                return peer
        return None


class SplitIds(Struct, frozen=True):
    """The ids for a region created by a split. `peer_ids` is in the same order as the parent region's peers."""

    region_id: int
    peer_ids: tuple[int, ...]


def split_region(region: Region, keys: tuple[bytes, ...], parts: tuple[SplitIds, ...]) -> tuple[Region, ...]:
    """Split the region at the keys and return the parts in key order. The last part keeps the original id."""
    if not keys or list(keys) != sorted(set(keys)) or len(keys) != len(parts):
        raise RegionChangeRejected(
            "the split keys are not in order, or their count differs from the number of new regions"
        )
    if not all(region.has_key(key) and key > region.start for key in keys):
        raise RegionChangeRejected("a split key is not inside the region")
    if any(len(part.peer_ids) != len(region.peers) for part in parts):
        raise RegionChangeRejected("each new region must have the same number of peers as its parent")
    epoch = replace(region.epoch, version=region.epoch.version + len(parts))
    starts = (region.start, *keys)
    made = tuple(
        Region(
            part.region_id,
            start,
            end,
            epoch,
            tuple(replace(peer, id=new) for peer, new in zip(region.peers, part.peer_ids, strict=True)),
        )
        for part, start, end in zip(parts, starts, keys, strict=False)
    )
    return (*made, replace(region, start=keys[-1], epoch=epoch))


def raft_configuration(region: Region) -> Configuration:
    """Derive the Raft configuration from the peers' roles.

    During joint consensus, a voter whose role is not changing is in both the old and the new set of voters.
    """
    of_role = {role: frozenset(peer.id for peer in region.peers if peer.role is role) for role in RegionPeerRole}
    voters, demoting = of_role[RegionPeerRole.VOTER], of_role[RegionPeerRole.DEMOTING_VOTER]
    return Configuration(
        voters=voters | of_role[RegionPeerRole.INCOMING_VOTER],
        learners=of_role[RegionPeerRole.LEARNER],
        outgoing=voters | demoting if region.is_joint else frozenset(),
        learners_next=demoting,
    )


def to_configuration_change(changes: Iterable[PeerChange]) -> ConfigurationChange:
    return ConfigurationChange(tuple(MemberChange(change.kind, change.peer.id) for change in changes))


def change_peers(region: Region, changes: tuple[PeerChange, ...]) -> Region:
    """Return the region with the membership changes applied.

    A single change is applied directly. With two or more changes, the region enters joint consensus. With no changes,
    it leaves joint consensus.
    """
    if not changes:
        return _leave_joint(region)
    if region.is_joint:
        raise RegionChangeRejected("the region must leave its joint state before any other change")
    joint = len(changes) > 1
    touched = [change.peer.id for change in changes]
    if len(set(touched)) != len(touched):
        raise RegionChangeRejected("two changes refer to the same peer")
    peers = list(region.peers)
    for change in changes:
        peers = _apply_peer_change(peers, change, joint)
    if not any(peer.role in (RegionPeerRole.VOTER, RegionPeerRole.INCOMING_VOTER) for peer in peers):
        raise RegionChangeRejected("the change would leave no voter")
    epoch = replace(region.epoch, conf_ver=region.epoch.conf_ver + len(changes))
    return replace(region, peers=tuple(peers), epoch=epoch)


def _apply_peer_change(peers: list[Peer], change: PeerChange, joint: bool) -> list[Peer]:
    wanted = change.peer
    present = next((peer for peer in peers if peer.id == wanted.id), None)
    neighbour = next((peer for peer in peers if peer.store_id == wanted.store_id and peer.id != wanted.id), None)
    if change.kind is ChangeKind.REMOVE:
        if present is None:
            raise RegionChangeRejected(f"peer {wanted.id} is not in the region")
        if joint and present.role is not RegionPeerRole.LEARNER:
            raise RegionChangeRejected(f"voter {wanted.id} has to be demoted before it is removed in a joint change")
        return [peer for peer in peers if peer.id != wanted.id]
    if neighbour is not None:
        raise RegionChangeRejected(f"store {wanted.store_id} already has peer {neighbour.id} of the region")
    if present is not None and present.store_id != wanted.store_id:
        raise RegionChangeRejected(f"peer {wanted.id} is on store {present.store_id}, not {wanted.store_id}")
    role = _role_after_change(change.kind, present, joint)
    if present is None:
        return [*peers, replace(wanted, role=role)]
    return [replace(peer, role=role) if peer.id == wanted.id else peer for peer in peers]


def _role_after_change(kind: ChangeKind, present: Peer | None, joint: bool) -> RegionPeerRole:
    if kind is ChangeKind.ADD_VOTER:
        if present is not None and present.role is RegionPeerRole.VOTER:
            raise RegionChangeRejected(f"peer {present.id} is a voter already")
        return RegionPeerRole.INCOMING_VOTER if joint else RegionPeerRole.VOTER
    if present is not None and present.role is RegionPeerRole.LEARNER:
        raise RegionChangeRejected(f"peer {present.id} is a learner already")
    return RegionPeerRole.DEMOTING_VOTER if joint and present is not None else RegionPeerRole.LEARNER


def _leave_joint(region: Region) -> Region:
    if not region.is_joint:
        raise RegionChangeRejected("the region is not in a joint state")
    settled = {
        RegionPeerRole.INCOMING_VOTER: RegionPeerRole.VOTER,
        RegionPeerRole.DEMOTING_VOTER: RegionPeerRole.LEARNER,
    }
    moved = sum(peer.role in settled for peer in region.peers)
    peers = tuple(replace(peer, role=settled.get(peer.role, peer.role)) for peer in region.peers)
    epoch = replace(region.epoch, conf_ver=region.epoch.conf_ver + moved)
    return replace(region, peers=peers, epoch=epoch)


@lru_cache(maxsize=4096)
def hash_region_id(region_id: int, salt: int = 0) -> int:
    """Return a pseudo-random 64-bit hash of the region id that is the same on every store.

    The ids themselves are poorly distributed, because PD allocates evenly spaced numbers.
    """
    mixed = (region_id * 0x9E3779B97F4A7C15 + salt * 0xC2B2AE3D27D4EB4F) & _MASK
    mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
    return mixed ^ (mixed >> 31)


def region_spans(region: Region) -> tuple[Span, ...]:
    """Return the region's key range as one span per column family."""
    return tuple(Span(region.start, region.end, family) for family in FAMILIES)
