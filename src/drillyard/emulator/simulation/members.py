"""A simulated cluster with its members, as its clients and faults reach them."""

from __future__ import annotations

from functools import partial

from msgspec import field

from drillyard.emulator.simulation.pds import SimulatedPd
from drillyard.emulator.simulation.shared_state import SharedState
from drillyard.emulator.simulation.stores import SimulatedStore
from drillyard.wire import pdpb


class SimulatedCluster(SharedState):
    pds: dict[int, SimulatedPd] = field(default_factory=dict)  # by member id
    stores: list[SimulatedStore] = field(default_factory=list)
    known: dict[int, SimulatedStore] = field(default_factory=dict)  # those that have an id, by it

    def store(self, store_id: int) -> SimulatedStore | None:
        return self.known.get(store_id)

    def pd_leader(self) -> SimulatedPd | None:
        """The PD that serves: of those that believe they lead, the one with the latest term."""
        leading = [pd for pd in self.pds.values() if pd.is_up and pd.leader_state is not None]
        return max(leading, key=lambda pd: pd.raft.term, default=None)

    def send_to_store(self, pd: SimulatedPd, store_id: int, response: pdpb.RegionHeartbeatResponse) -> None:
        if (store := self.store(store_id)) is not None:
            self.network.send(pd, store, partial(store.on_pd_response, response))
