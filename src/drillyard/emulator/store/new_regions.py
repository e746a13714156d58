"""The first region of a cluster, and the first state of any new region's log."""

from __future__ import annotations

from drillyard.emulator.raft.types import HardState, Restored
from drillyard.emulator.store.region import Epoch, Peer, Region, configuration_of

# A region begins behind this index, so no log holds its beginning and every new peer starts from a snapshot.
FIRST_INDEX = 5
FIRST_TERM = 5
FIRST_STATE = HardState(FIRST_TERM, 0, FIRST_INDEX)


def first_region(region_id: int, peer: Peer) -> Region:
    return Region(region_id, b"", b"", Epoch(version=1, conf_ver=1), (peer,))


def beginning(region: Region, state: HardState = FIRST_STATE) -> Restored:
    """The first state of a new region's log."""
    return Restored(configuration_of(region), state, FIRST_INDEX, FIRST_TERM, applied=FIRST_INDEX)
