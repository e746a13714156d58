"""The registry through which clients and the fault injector look up a simulated cluster's members."""

from __future__ import annotations

from functools import partial

from msgspec import field

from drillyard.emulator.simulation.pds import SimulatedPd
from drillyard.emulator.simulation.shared_state import SharedState
from drillyard.emulator.simulation.stores import SimulatedStore
from drillyard.wire import pdpb


class SimulatedCluster(SharedState):
    pds: dict[int, SimulatedPd] = field(default_factory=dict)  # keyed by member id
    stores: list[SimulatedStore] = field(default_factory=list)
    # stores that have been assigned an id, keyed by id
    known: dict[int, SimulatedStore] = field(default_factory=dict)

    def store(self, store_id: int) -> SimulatedStore | None:
        return self.known.get(store_id)

    def pd_leader(self) -> SimulatedPd | None:
        """Return the PD leader, or None. If several members claim to be leader, the highest term wins."""
        leading = [pd for pd in self.pds.values() if pd.is_up and pd.leader_state is not None]
        return max(leading, key=lambda pd: pd.raft.term, default=None)

    def send_to_store(self, pd: SimulatedPd, store_id: int, response: pdpb.RegionHeartbeatResponse) -> None:
        if (store := self.store(store_id)) is not None:
            self.network.send(pd, store, partial(store.on_pd_response, response))
