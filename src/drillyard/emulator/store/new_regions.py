"""The first region of a cluster, and the initial Raft state of new regions."""

from __future__ import annotations

from drillyard.emulator.raft.types import HardState, RestoredRaftState
from drillyard.emulator.store.region import Epoch, Peer, Region, raft_configuration

# A region's log starts after this index. Because the earlier entries do not exist, every peer that is added later
# must start from a snapshot.
FIRST_INDEX = 5
FIRST_TERM = 5
INITIAL_HARD_STATE = HardState(FIRST_TERM, 0, FIRST_INDEX)


def first_region(region_id: int, peer: Peer) -> Region:
    return Region(region_id, b"", b"", Epoch(version=1, conf_ver=1), (peer,))


def initial_raft_state(region: Region, state: HardState = INITIAL_HARD_STATE) -> RestoredRaftState:
    """Return the initial Raft state of a new region."""
    return RestoredRaftState(raft_configuration(region), state, FIRST_INDEX, FIRST_TERM, applied=FIRST_INDEX)
