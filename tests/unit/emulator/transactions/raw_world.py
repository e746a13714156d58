"""Run Drillyard's RawKV client (`clients.tikv.StoreChannels`) against simulated stores and check linearizability.

The client classifies each write as successful, definitely failed or unknown. If a write that was classified as failed
is read later, the history is not linearizable.

Where emulated stores return StaleCommand, real stores may also return `UndeterminedResult` or an error string. The
simulation therefore replaces some responses with these.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

from drillyard.clients.pd import await_rpc
from drillyard.clients.tikv import AttemptResult, CallResult, RegionRoute, StoreChannels
from drillyard.consistency import linearizability
from drillyard.consistency.linearizability import ClientOperation, ClientOperationKind
from drillyard.emulator.simulation.calls import RpcFaultRates
from drillyard.emulator.simulation.event_loop import Process, close_processes
from drillyard.emulator.simulation.memory_storage import MemoryStorageAdapter
from drillyard.emulator.simulation.world import MILLISECOND_US, SECOND_US, FaultRates, InvariantViolation, World
from drillyard.wire import errorpb, kvrpcpb
from drillyard.wire.services import TIKV
from transactions.cluster import Channel, Cluster

TIMEOUT_S = 0.5
AMBIGUOUS_RESPONSES = (
    {"region_error": errorpb.Error(undetermined_result=errorpb.UndeterminedResult())},
    {"error": 'undetermined write result "async write on_applied callback is dropped"'},
)


class RawWorld:
    def __init__(self, seed: int, clients: int = 4, fault_phase_s: int = 8) -> None:
        self.world = World(seed)
        self.world.fault_rates = FaultRates(turn_us=50, delay_us=1_000)
        self.cluster = Cluster(self.world, MemoryStorageAdapter)
        self.history: list[ClientOperation] = []
        self._clients = [RawUser(100 + number, self) for number in range(clients)]
        self._fault_phase_s = fault_phase_s
        self.in_fault_phase = True

    def run(self) -> None:
        world, cluster = self.world, self.cluster
        try:
            cluster.found([])
            cluster.calls.faults = RpcFaultRates(broken=10, unanswered=20, late=10, latest_ms=200)
            for client in self._clients:
                client.run(client.work())
            world.schedule(100 * MILLISECOND_US, self._inject)
            world.run(world.now_us + self._fault_phase_s * SECOND_US)
            self.in_fault_phase = False
            world.run(world.now_us + SECOND_US)
            judgement = linearizability.check(self.history, steps_per_key=100_000)
            if judgement.verdict is linearizability.HistoryVerdict.NOT_LINEARIZABLE:
                raise InvariantViolation("reported outcomes are correct", judgement.explain())
        except Exception as failure:
            failure.add_note(f"seed {world.seed} of RawWorld")
            raise
        finally:
            close_processes((*cluster.stores.values(), *self._clients))

    def _inject(self) -> None:
        if self.in_fault_phase:
            random, cluster = self.world.random, self.cluster
            self.world.schedule(random.below(400 * MILLISECOND_US), self._inject)
            region_id = random.pick(sorted(cluster.regions.groups))
            if random.with_probability(400):
                cluster.expel_leader(region_id)
            else:
                cluster.move_leader(region_id, blind_us=random.pick((0, 100, 400)) * MILLISECOND_US)


class SimulatedStores(StoreChannels):
    """The production client with simulated connections."""

    def __init__(self, user: Process, cluster: Cluster) -> None:
        super().__init__(TIMEOUT_S)
        self._user = user
        self._cluster = cluster

    async def _call(self, method: Any, request: Any, address: str) -> Any:
        channel = Channel(self._cluster.calls, self._user, self._cluster.stores[int(address)])
        answer = await await_rpc(channel.unary(method, request, timeout_s=TIMEOUT_S), address, TIMEOUT_S)
        random = self._user.world.random
        if method is not TIKV.RawGet and not answer.HasField("region_error") and random.with_probability(20):
            return method.response(**random.pick(AMBIGUOUS_RESPONSES))
        return answer


class RawUser(Process):
    def __init__(self, number: int, raw: RawWorld) -> None:
        super().__init__(f"user{number}", number, raw.world)
        self._raw = raw
        self.mark_started()
        self._stores = SimulatedStores(self, raw.cluster)
        self._written = 0

    async def work(self) -> None:
        world, random = self.world, self.world.random
        while self._raw.in_fault_phase:
            route = self._route()
            if route is None:
                await self._pause()
                continue
            key = random.pick((b"r1", b"r2"))
            called = world.now_us
            if random.with_probability(500):
                request = kvrpcpb.RawGetRequest(key=key)
                outcome, answer = await self._stores.send_once(TIKV.RawGet, request, route, is_write=False)
                value = None if answer is None or answer.not_found else answer.value
                kind = ClientOperationKind.GET
            else:
                self._written += 1
                value = f"{self}-{self._written}".encode()
                request = kvrpcpb.RawPutRequest(key=key, value=value)
                outcome, _ = await self._stores.send_once(TIKV.RawPut, request, route, is_write=True)
                kind = ClientOperationKind.PUT
            self._note(outcome, ClientOperation(kind, key, called, world.now_us, value, client=str(self)))
            if not outcome.is_ok:
                await self._pause()

    async def _pause(self) -> None:

        await asyncio.sleep(self.world.random.below(20) / 1000)

    def _note(self, outcome: CallResult, operation: ClientOperation) -> None:
        results = {AttemptResult.OK: "ok", AttemptResult.FAILED: "failed", AttemptResult.UNKNOWN: "unknown"}
        told = linearizability.Outcome(results[outcome.result])
        if operation.kind is ClientOperationKind.GET and told is not linearizability.Outcome.OK:
            return
        self._raw.history.append(replace(operation, outcome=told))

    def _route(self) -> RegionRoute | None:
        found = self._raw.cluster.pd.find(b"r1")
        if found is None or not found[1].id:
            return None
        region, leader = found
        return RegionRoute(region.start_key, region.end_key, region, leader, str(leader.store_id))
