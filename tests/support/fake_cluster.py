"""An in-memory `ClusterAccess` with three PDs, three stores and one region, which records every change."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace

from drillyard.access import ClusterAccess, OperationContext
from drillyard.clients.calls import NO_LEADER, CallFailed
from drillyard.clients.http import HttpClientResponse
from drillyard.clients.pd_api import EVICTION, PdApi
from drillyard.clients.pd_requests import PdHttpError
from drillyard.errors import RuntimeRefusal
from drillyard.health.report import NullListener
from drillyard.model.deployment import Deployment, LogTail, Operation
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.observation import ObservedPeer, ObservedRegion, ObservedRegions, PeerRole, Probe
from drillyard.model.topology import Topology
from drillyard.runtimes.contract import MemberRoute
from drillyard.system.waiting import Clock
from drillyard.wire import kvrpcpb
from tests.support import readiness_scenes as scenes

AFTER = {"stop": "stopped", "kill": "stopped", "pause": "paused"}
STORES = dict(enumerate(scenes.TIKVS, 1))


class FakeCluster(ClusterAccess):
    """A fake cluster that also acts as its own runtime and as the PD client's transport."""

    def __init__(self, **states: str) -> None:
        self.states = dict.fromkeys((*scenes.PDS, *scenes.TIKVS), "running") | states
        self.schedulers: set[str] = set()  # per-store schedulers have the store ID as a suffix
        self.settings = {"schedule": {"leader-schedule-limit": 4, "replica-schedule-limit": 64}}
        self.settings["schedule"]["max-store-down-time"] = "30m0s"
        self.settings["replication"] = {"max-replicas": 3}
        self.leader = "tikv0"
        self.locks = 0
        self.asked = []
        self.fails = ""
        self.is_pd_silent = False
        self.restart_s = 0.0
        runtime = SimpleNamespace(
            home=SimpleNamespace(root=Path(), has_faults=False),
            deployment=self._deployment,
            operate_member=self._act,
            log_tails=self._tails,
        )
        super().__init__(OperationContext(runtime, Clock(), NullListener()), "fake")

    def _note(self, *what) -> None:
        if self.fails:
            raise RuntimeRefusal(self.fails)
        self.asked.append(what)

    # ---- runtime ----

    async def _deployment(self, name):
        members = tuple(self._member(one) for one in scenes.STARTED.members)
        return Deployment(name, "fake", frozenset(Operation), Path("nowhere"), Topology.of(), members, 1, 0.0)

    def _member(self, one):
        state = self.states[one.name]
        is_alive = state in ("running", "paused")
        end = None if is_alive else Exit(None, 9, state == "stopped", 1.0)
        return DeployedMember(
            one.name, one.role, running=is_alive, paused=state == "paused", exit=end, addresses=one.addresses
        )

    async def _act(self, name, member, operation):
        self._note(operation.value, member)
        if operation is Operation.RESTART:
            self.states[member] = "exited"
            await asyncio.sleep(self.restart_s)
        self.states[member] = AFTER.get(operation, "running")
        return (await self._deployment(name)).member(member)

    async def _tails(self, name, member, lines):
        return (LogTail("", (f"{member} {lines}",)),)

    async def connect(self):
        return MemberRoute()

    async def ask(self, member, method, path, body=None, timeout_s=0.0):
        return HttpClientResponse(200, b"# HELP raft_x\nraft_x 1\nother 2\n")

    async def observe(self, timeout_s=0.0, **_):
        await self.refresh()
        seen = self._observe_processes(())
        if self.is_pd_silent:
            return seen
        peers = tuple(ObservedPeer(10 + store, store, PeerRole.VOTER) for store in STORES)
        region = scenes.make_reading("pd0", Probe.REGIONS, ObservedRegions((ObservedRegion(2, peers, self._leading),)))
        answers = [one for one in scenes.healthy_observation().readings if one.probe is not Probe.PROCESS]
        own = (Probe.PD_MEMBERS, Probe.PD_SELF, Probe.STORE_SELF)
        return seen.with_readings(
            [region, *(a for a in answers if a.probe not in own or self.states[a.member] == "running")]
        )

    # ---- PD ----

    @property
    def _leading(self):
        return next(store for store, name in STORES.items() if name == self.leader)

    @cached_property
    def pd(self):
        return PdApi(self, self.clock)

    async def send(self, request):
        if self.is_pd_silent:
            raise CallFailed(NO_LEADER, "PD does not answer")
        if request.method == "GET":
            return self._get(request.path.partition("?")[0])
        self._note(request.method, request.path, *([] if request.body is None else [request.body]))
        return self._change(request.method, request.path, request.body)

    def _get(self, path):
        evicted = [name.rpartition("-")[2] for name in self.schedulers if name.startswith(f"{EVICTION}-")]
        stores = [
            {"id": one.store_id, "address": one.address, "state_name": "Up"} for one in scenes.stores_seen().stores
        ]
        return {
            "/stores": {"stores": [{"store": store, "status": {}} for store in stores]},
            "/regions/key": {"regions": [{"id": 2, "leader": {"store_id": self._leading}}]},
            "/region/id/7": {"id": 7, "leader": {"store_id": 0}},
            "/config": self.settings,
            "/config/schedule": {},
            "/operators": [],
            "/config/replicate": self.settings["replication"],
            "/schedulers": sorted({name.rstrip("-0123456789") for name in self.schedulers}),
            f"/scheduler-config/{EVICTION}/list": {"store-id-ranges": {store: [] for store in evicted}},
        }[path]

    def _change(self, method, path, body):
        match method, path.split("/")[1:]:
            case "POST", ["schedulers"]:
                store_id = body.get("store_id")
                self.schedulers.add(f"{body['name']}-{store_id}" if store_id else body["name"])
                if store_id == self._leading:
                    self.leader = next(name for name in STORES.values() if name != self.leader)
            case "DELETE", ["schedulers", name]:
                found = {one for one in self.schedulers if name in (one, one.rstrip("-0123456789"))}
                if not found:
                    raise PdHttpError("pd0", HttpClientResponse(404, b"scheduler not found"))
                self.schedulers -= found
            case "POST", ["operators"]:
                self.leader = STORES[body["to_store_id"]]
            case "POST", ["config"]:
                ((setting, value),) = body.items()
                section, _, name = setting.partition(".")
                self.settings = self.settings | {section: self.settings[section] | {name: value}}

    # ---- transactions ----

    @asynccontextmanager
    async def txn_client(self, timeout_s=0.0):
        async def timestamp(until):
            return 1 << 60

        async def find(key):
            return SimpleNamespace(end=b"")

        async def scan_locks(route, command, request, until):
            locks = [kvrpcpb.LockInfo(key=b"%d" % number, lock_version=1) for number in range(self.locks)]
            return kvrpcpb.ScanLockResponse(locks=locks)

        async def roll_back(*_):
            self.locks = 0
            return []

        requests = SimpleNamespace(find_route=find, send_once=scan_locks, send_per_region=roll_back)
        yield SimpleNamespace(timestamps=SimpleNamespace(get=timestamp), new_deadline=lambda: 0.0, requests=requests)


def troubled() -> FakeCluster:
    """A store has exited and a PD is paused, so no other member may fail."""
    return FakeCluster(tikv1="exited", pd2="paused")
