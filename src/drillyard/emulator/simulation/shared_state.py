"""State shared by all members of a simulated cluster: virtual time, network, invariant checker and settings."""

from __future__ import annotations

from msgspec import Struct

from drillyard.emulator.placement.config import PdOptions
from drillyard.emulator.raft.types import RaftOptions
from drillyard.emulator.simulation.invariants import ClusterInvariantChecker
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.world import World
from drillyard.emulator.store.settings import StoreSettings

TICK_US = 100_000
STORE_PERIOD_US = 1_000_000
REGION_PERIOD_US = 2_000_000


class SharedState(Struct):
    world: World
    network: SimulatedNetwork
    witness: ClusterInvariantChecker
    store_settings: StoreSettings
    pd_settings: PdOptions
    pd_raft: RaftOptions
    keys: int  # how many of `clients.KEYS` the clients use as start keys
