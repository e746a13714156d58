"""State that the members of one simulated cluster share: the world, the network, the witness, and each other."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct, field

from drillyard.emulator.placement.config import PdOptions
from drillyard.emulator.raft.types import RaftOptions
from drillyard.emulator.simulation.invariants import Witness
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.world import World
from drillyard.emulator.store.settings import StoreSettings

if TYPE_CHECKING:
    from drillyard.emulator.simulation.pds import SimulatedPd
    from drillyard.emulator.simulation.stores import SimulatedStore

TICK_US = 100_000
STORE_PERIOD_US = 1_000_000
REGION_PERIOD_US = 2_000_000


class SharedState(Struct):
    world: World
    network: SimulatedNetwork
    witness: Witness
    store_settings: StoreSettings
    pd_settings: PdOptions
    pd_raft: RaftOptions
    keys: int  # of `clients.KEYS`, that clients begin their operations at
    pds: dict[int, SimulatedPd] = field(default_factory=dict)  # by member id
    stores: list[SimulatedStore] = field(default_factory=list)
    known: dict[int, SimulatedStore] = field(default_factory=dict)  # those that have an id, by it

    def store(self, store_id: int) -> SimulatedStore | None:
        return self.known.get(store_id)

    def pd_leader(self) -> SimulatedPd | None:
        """The PD that serves: of those that believe they lead, the one with the latest term."""
        leading = [pd for pd in self.pds.values() if pd.is_up and pd.leader_state is not None]
        return max(leading, key=lambda pd: pd.raft.term, default=None)
