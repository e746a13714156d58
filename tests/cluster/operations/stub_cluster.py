"""A scriptable cluster made of stub PD and TiKV servers and a stub runtime.

Each stub speaks the real protocols on a free port, so clients and probes are tested over real sockets. Responses are
built from `StubState`, which a test can change at any time.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from itertools import pairwise
from pathlib import Path
from typing import Any, cast

from drillyard.access import ClusterAccess, OperationContext
from drillyard.emulator.host.http import HttpRequest, HttpResponse, Router, json_response, text_response
from drillyard.emulator.host.logs import open_log
from drillyard.emulator.host.member import PortListener
from drillyard.errors import RuntimeRefusal
from drillyard.health.report import ClusterStatus, Problem, TimelineEntry
from drillyard.model.deployment import ContainerNetwork, Deployment, LogTail, MemberEvent, Operation, RuntimeEventKind
from drillyard.model.member import DeployedMember, Exit, MemberFiles
from drillyard.model.topology import Purpose, Role, Topology
from drillyard.runtimes import logs
from drillyard.runtimes.compose.runtime import ComposeRuntime
from drillyard.runtimes.contract import MemberRoute, UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.home import Home
from drillyard.system.waiting import Clock
from drillyard.wire import errorpb, kvrpcpb, metapb, pdpb, services, tikvpb
from drillyard.wire.rpc import Handlers, ServerStream

CLUSTER = 7711284821453302416
PDS = ("pd0", "pd1", "pd2")
TIKVS = ("tikv0", "tikv1", "tikv2")


@dataclass
class StubState:
    """The state that the stubs report. Per-member values are keyed by name, and members in `hanging` never respond."""

    cluster_id: dict[str, int] = field(default_factory=lambda: dict.fromkeys(PDS, CLUSTER))
    leader: dict[str, str] = field(default_factory=lambda: dict.fromkeys(PDS, "pd0"))
    own_health: dict[str, bool] = field(default_factory=lambda: dict.fromkeys(PDS, True))
    health: dict[str, bool] = field(default_factory=lambda: dict.fromkeys(PDS, True))
    hanging: set[str] = field(default_factory=set)
    bodies: dict[str, tuple[int, bytes]] = field(default_factory=dict)  # path -> (status, body) override
    timestamps: list[tuple[int, int]] = field(
        default_factory=lambda: [(int(time.time() * 1000), n) for n in range(1, 1000)]
    )
    store_state: dict[str, str] = field(default_factory=lambda: dict.fromkeys(TIKVS, "Up"))
    heartbeat_age_s: dict[str, float] = field(default_factory=lambda: dict.fromkeys(TIKVS, 0.0))
    pd_hash: str = "drillyard-stub"
    regions: int = 1
    max_replicas: int = 3
    checks: dict[str, int] = field(default_factory=dict)
    pending: set[int] = field(default_factory=set)  # IDs of stores with pending peers
    behind: set[int] = field(default_factory=set)  # IDs of stores that lag without PD knowing
    led_by: dict[int, int] = field(default_factory=dict)  # region ID -> index of the leader store (default 0)
    deletes: list[tuple[str, int]] = field(default_factory=list)  # (store name, region ID)
    keys: dict[bytes, bytes] = field(default_factory=dict)
    refusal: errorpb.Error | None = None
    written_at: float = 0.0  # time of the last successful put
    error_text: str = ""
    loses_writes: bool = False
    puts: int = 0
    asked: list[str] = field(default_factory=list)  # HTTP paths requested from PD
    asked_for_members: list[str] = field(default_factory=list)  # PD members that received a GetMembers call
    scan_refusal: str = ""
    returning_keys: int = 0  # number of range deletions that are followed by a simulated client write


def regions_of(count: int) -> list[metapb.Region]:
    """Return `count` regions with IDs starting at 2, each with a peer on every store."""
    bounds = [b"", *(b"%04d" % at for at in range(1, count)), b""]
    peers = [metapb.Peer(id=10 + at, store_id=at + 1) for at in range(3)]
    epoch = metapb.RegionEpoch(conf_ver=5, version=1)
    return [
        metapb.Region(id=2 + at, start_key=start, end_key=end, region_epoch=epoch, peers=peers)
        for at, (start, end) in enumerate(pairwise(bounds))
    ]


class StubCluster:
    """An async context manager that runs three stub PD servers and three stub TiKV servers."""

    def __init__(self, directory: Path) -> None:
        self.world = StubState()
        self.directory = directory
        self._log = open_log(os.devnull)
        self._listeners: dict[tuple[str, Purpose], PortListener] = {}
        self.addresses: dict[str, str] = {}
        self.runtime: StubRuntime

    async def __aenter__(self) -> StubCluster:
        for name in PDS:
            await self._listen(name, Purpose.CLIENT, self._pd_grpc(name), self._pd_http(name))
            await self._listen(name, Purpose.PEER, {}, Router())
        for name in TIKVS:
            await self._listen(name, Purpose.CLIENT, self._tikv_grpc(name), None)
            await self._listen(name, Purpose.STATUS, {}, self._tikv_http(name))
        ports = {key: listener.port for key, listener in self._listeners.items()}
        topology = Topology.of().settle(ports)
        self.addresses = {member.name: member.address(Purpose.CLIENT) for member in topology.members}
        self.runtime = StubRuntime(topology, self.directory)
        return self

    async def __aexit__(self, *_: object) -> None:
        for listener in self._listeners.values():
            await listener.close()

    def access(self, listener: RecordingListener | None = None) -> ClusterAccess:
        return OperationContext(
            cast(RuntimeDispatcher, self.runtime), Clock(), listener or RecordingListener()
        ).open_cluster("stub")

    async def cut(self, name: str) -> None:
        """Close every port of a member."""
        for key, listener in self._listeners.items():
            if key[0] == name:
                await listener.close()

    async def _listen(self, name: str, purpose: Purpose, handlers: Handlers, router: Router | None) -> None:
        listener = PortListener(self._log)
        await listener.start("127.0.0.1", 0, handlers, router)
        self._listeners[name, purpose] = listener

    async def _block_if_hanging(self, name: str) -> None:
        if name in self.world.hanging:
            await asyncio.Event().wait()  # until the caller hangs up

    # --- PD ----------------------------------------------------------------------------------------------------------

    def _pd_http(self, name: str) -> Router:
        router = Router()

        async def answer(request: HttpRequest) -> HttpResponse:
            self.world.asked.append(request.path)
            await self._block_if_hanging(name)
            if request.path in self.world.bodies:
                status, body = self.world.bodies[request.path]
                return HttpResponse(status, body, "text/plain")
            if request.path == "/health":
                healthy = self.world.own_health[name]
                return text_response('{"health":"true"}' if healthy else '{"health":"false"}', 200 if healthy else 503)
            return json_response(
                self._pd_view(
                    request.path, int(request.query_param("key") or 0), int(request.query_param("limit", "16"))
                )
            )

        for path in ("/health", "/pd/api/v1/{a}", "/pd/api/v1/{a}/{b}", "/pd/api/v1/{a}/{b}/{c}"):
            router.add("GET", path, answer)
        router.add("GET", "/metrics", _metrics)
        return router

    def _pd_view(self, path: str, first: int, limit: int) -> Any:
        world = self.world
        leaf = path.removeprefix("/pd/api/v1/")
        if leaf == "health":
            return [{"name": name, "health": healthy} for name, healthy in world.health.items()]
        if leaf == "members":
            members = [{"name": pd, "binary_version": "v8.1.0", "git_hash": world.pd_hash} for pd in PDS]
            return {"header": {"cluster_id": CLUSTER}, "members": members}
        if leaf == "stores":
            stores = [self._store(at, name) for at, name in enumerate(TIKVS) if name in world.store_state]
            return {"count": len(stores), "stores": stores}
        if leaf == "regions/count":
            return {"count": world.regions, "regions": None}
        if leaf == "regions/key":
            regions = [self._region(2 + n) for n in range(first, min(first + limit, world.regions))]
            return {"count": len(regions), "regions": regions}
        if leaf == "gc/safepoint":
            return {"gc_safe_point": 0}
        if leaf == "config/replicate":
            return {"max-replicas": world.max_replicas}
        if leaf.startswith("regions/check/"):
            count = world.checks.get(kind := leaf.rpartition("/")[2], 0)
            return {"count": count, "regions": [self._unhealthy_region(2 + n, kind) for n in range(count)]}
        return {}

    def _unhealthy_region(self, region_id: int, kind: str) -> dict[str, Any]:
        region = self._region(region_id)
        *others, last = region["peers"]
        return region | {"miss-peer": {"peers": others}, "pending-peer": {"pending_peers": [last]}}[kind]

    def _region(self, region_id: int) -> dict[str, Any]:
        peers = [{"role_name": "Voter", "id": 10 * region_id + at, "store_id": at} for at in (1, 2, 3)]
        at = region_id - 2
        start, end = b"%04d" % at if at else b"", b"%04d" % (at + 1) if at + 1 < self.world.regions else b""
        shape = {"start_key": start.hex(), "end_key": end.hex(), "epoch": {"conf_ver": 5, "version": 1}}
        region = {"id": region_id, **shape, "peers": peers, "leader": peers[self.world.led_by.get(region_id, 0)]}
        return {**region, "pending_peers": [peer for peer in peers if peer["store_id"] in self.world.pending]}

    def _store(self, at: int, name: str) -> dict[str, Any]:
        heartbeat = int((time.time() - self.world.heartbeat_age_s[name]) * 1e9)
        meta = {"id": at + 1, "address": self.addresses[name], "version": "8.1.0", "git_hash": "drillyard-stub"}
        store = {**meta, "state_name": self.world.store_state[name], "last_heartbeat": heartbeat}
        led = sum(self.world.led_by.get(2 + n, 0) == at for n in range(self.world.regions))
        status = {"region_count": self.world.regions} | ({"leader_count": led} if led else {})
        return {"store": store, "status": status | {"capacity": "100GiB", "available": "50GiB"}}

    def _pd_grpc(self, name: str) -> Handlers:
        world = self.world

        async def members(_: pdpb.GetMembersRequest) -> pdpb.GetMembersResponse:
            world.asked_for_members.append(name)
            await self._block_if_hanging(name)
            listed = [
                pdpb.Member(
                    name=pd,
                    member_id=at + 1,
                    client_urls=[f"http://{self.addresses[pd]}"],
                )
                for at, pd in enumerate(PDS)
            ]
            leader = next((one for one in listed if one.name == world.leader[name]), None)
            header = pdpb.ResponseHeader(cluster_id=world.cluster_id[name])
            return pdpb.GetMembersResponse(header=header, members=listed, leader=leader)

        async def tso(stream: ServerStream[pdpb.TsoRequest, pdpb.TsoResponse]) -> None:
            async for _ in stream:
                physical, logical = world.timestamps.pop(0)
                await stream.send(
                    pdpb.TsoResponse(count=1, timestamp=pdpb.Timestamp(physical=physical, logical=logical))
                )

        async def region(request: pdpb.GetRegionRequest) -> pdpb.GetRegionResponse:
            found = next(one for one in reversed(regions_of(world.regions)) if one.start_key <= request.region_key)
            return pdpb.GetRegionResponse(region=found, leader=found.peers[0])

        async def scan_regions(request: pdpb.ScanRegionsRequest) -> pdpb.ScanRegionsResponse:
            await self._block_if_hanging(name)
            found = regions_of(world.regions)[: request.limit]
            return pdpb.ScanRegionsResponse(regions=[pdpb.Region(region=one, leader=one.peers[0]) for one in found])

        async def store(request: pdpb.GetStoreRequest) -> pdpb.GetStoreResponse:
            address = self.addresses[TIKVS[request.store_id - 1]]
            return pdpb.GetStoreResponse(store=metapb.Store(id=request.store_id, address=address))

        return {
            services.PD.GetMembers: members,
            services.PD.Tso: tso,
            services.PD.GetRegion: region,
            services.PD.ScanRegions: scan_regions,
            services.PD.GetStore: store,
        }

    # --- TiKV --------------------------------------------------------------------------------------------------------

    def _tikv_http(self, name: str) -> Router:
        router = Router()

        async def answer(_: HttpRequest) -> HttpResponse:
            await self._block_if_hanging(name)
            return HttpResponse()

        async def region(request: HttpRequest) -> HttpResponse:
            await self._block_if_hanging(name)
            peers = self._region(int(request.params["id"]))["peers"]
            voters = {str(one["id"]): {"matched": 6 if one["store_id"] in self.world.behind else 7} for one in peers}
            status = {"hard_state": {"commit": 7}, "soft_state": {"raft_state": "Leader"}, "voters": voters}
            return json_response({"raft_status": status})

        async def config(_: HttpRequest) -> HttpResponse:
            return json_response({"storage": {"reserve-space": "5GiB"}})

        router.add("GET", "/config", config)
        router.add("GET", "/metrics", _metrics)
        router.add("GET", "/status", answer)
        router.add("GET", "/region/{id}", region)
        return router

    def _tikv_grpc(self, name: str) -> Handlers:
        world = self.world

        async def put(request: kvrpcpb.RawPutRequest) -> kvrpcpb.RawPutResponse:
            await self._block_if_hanging(name)
            world.puts += 1
            if world.refusal is not None:
                return kvrpcpb.RawPutResponse(region_error=world.refusal)
            if world.error_text:
                return kvrpcpb.RawPutResponse(error=world.error_text)
            if not world.loses_writes:
                world.keys[request.key] = request.value
            world.written_at = time.time()
            return kvrpcpb.RawPutResponse()

        async def get(request: kvrpcpb.RawGetRequest) -> kvrpcpb.RawGetResponse:
            await self._block_if_hanging(name)
            value = world.keys.get(request.key)
            return kvrpcpb.RawGetResponse(value=value or b"", not_found=value is None)

        async def delete(request: kvrpcpb.RawDeleteRequest) -> kvrpcpb.RawDeleteResponse:
            world.deletes.append((name, request.context.region_id))
            world.keys.pop(request.key, None)
            return kvrpcpb.RawDeleteResponse()

        async def swap(request: kvrpcpb.RawCASRequest) -> kvrpcpb.RawCASResponse:
            now = world.keys.get(request.key)
            wanted = None if request.previous_not_exist else request.previous_value
            if now == wanted:
                world.keys[request.key] = request.value
            return kvrpcpb.RawCASResponse(
                succeed=now == wanted, previous_not_exist=now is None, previous_value=now or b""
            )

        async def scan(request: kvrpcpb.RawScanRequest) -> kvrpcpb.RawScanResponse:
            if refused := world.scan_refusal or _family_refusal(request.cf):
                return kvrpcpb.RawScanResponse(kvs=[kvrpcpb.KvPair(error=kvrpcpb.KeyError(abort=refused))])
            found = sorted(
                (k, v)
                for k, v in world.keys.items()
                if k >= request.start_key and (not request.end_key or k < request.end_key)
            )
            pairs = [kvrpcpb.KvPair(key=k, value=v) for k, v in found[: request.limit]]
            return kvrpcpb.RawScanResponse(kvs=pairs)

        async def delete_range(request: kvrpcpb.RawDeleteRangeRequest) -> kvrpcpb.RawDeleteRangeResponse:
            if refused := _family_refusal(request.cf):
                return kvrpcpb.RawDeleteRangeResponse(error=refused)
            start, end = request.start_key, request.end_key
            for key in [k for k in world.keys if start <= k and (not end or k < end)]:
                del world.keys[key]
            if world.returning_keys:
                world.returning_keys -= 1
                world.keys[b"late"] = b"write"
            return kvrpcpb.RawDeleteRangeResponse()

        async def scan_locks(stream: ServerStream[tikvpb.BatchCommandsRequest, tikvpb.BatchCommandsResponse]) -> None:
            """Report no locks. Lock scans are the only batched commands that these tests send."""
            async for batch in stream:
                response = tikvpb.BatchCommandsResponse(request_ids=batch.request_ids)
                for _ in batch.requests:
                    response.responses.add().scan_lock.SetInParent()
                await stream.send(response)

        return {
            services.TIKV.BatchCommands: scan_locks,
            services.TIKV.RawPut: put,
            services.TIKV.RawGet: get,
            services.TIKV.RawDelete: delete,
            services.TIKV.RawCompareAndSwap: swap,
            services.TIKV.RawScan: scan,
            services.TIKV.RawDeleteRange: delete_range,
        }


async def _metrics(_: HttpRequest) -> HttpResponse:
    return text_response("# TYPE process_open_fds gauge\nprocess_open_fds 20\n")


def _family_refusal(name: str) -> str:
    return "" if name in ("", "default") else f"invalid cf name: {name}"


class StubRuntime:
    """A runtime that reports member states without running any processes. `end` simulates a member's exit."""

    name = "stub"

    def __init__(self, topology: Topology, directory: Path) -> None:
        self.home = Home(directory / "home")
        self._directory = directory
        self._topology = topology
        self._events: list[asyncio.Queue[MemberEvent]] = []
        self.network: ContainerNetwork | None = None
        self.abilities = frozenset(Operation)
        self.started_again: list[str] = []
        self.rest_starts = 0
        self.rest_refusal: RuntimeRefusal | None = None
        self.operated: list[tuple[str, str]] = []
        self.at_operation: Callable[[str], None] = lambda member: None  # called after any operation but start
        self.after_start: Callable[[str], None] = lambda member: None  # called after each start
        for part in ("data", "logs", "config"):
            (directory / part).mkdir(parents=True, exist_ok=True)
        self._members = {member.name: self._member(member.name, member.role) for member in topology.members}

    def is_attached(self, name: str) -> bool:
        return False

    def load_plan(self, name: str) -> None:
        """Return None, because the stub has no saved plan."""

    def _member(self, name: str, role: Role) -> DeployedMember:
        log = self._directory / "logs" / f"{name}.log"
        log.write_text(f'[INFO] ["Welcome, I am {name}"]\n')
        return DeployedMember(
            name=name,
            role=role,
            kind="emulated",
            pid=4000 + len(name),
            running=True,
            paused=False,
            exit=None,
            starts=1,
            started_at=time.time() - 30,
            addresses=self._topology.member(name).addresses,
            argv=("stub", name),
            files=MemberFiles(self._directory / "data" / name, log, log.with_suffix(".out")),
        )

    def change(self, member: str, **changes: Any) -> None:
        self._members[member] = replace(self._members[member], **changes)

    def end(self, member: str, exit_: Exit) -> None:
        self.change(member, running=False, pid=None, exit=exit_)
        for queue in self._events:
            queue.put_nowait(MemberEvent("stub", member, RuntimeEventKind.EXITED, exit_.at, None, exit_))

    async def deployment(self, name: str) -> Deployment:
        members = tuple(self._members.values())
        directory, topology = self._directory, self._topology
        return Deployment(name, "stub", self.abilities, directory, topology, members, 1, 0.0, network=self.network)

    async def prepare(self, request: UpRequest) -> None:
        """Do nothing, because the stub servers are already running."""

    def hold_back(self, *members: str) -> None:
        for member in members:
            self.change(member, running=False, pid=None, started_at=None, starts=0)

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        """Record the operation and call the test's hook. Only start and resume change the member's state."""
        if operation is Operation.START:
            self.started_again.append(member)
            self.change(member, running=True, pid=5000)
            self.after_start(member)
        else:
            if operation is Operation.RESUME:
                self.change(member, paused=False)
            self.operated.append((operation.value, member))
            self.at_operation(member)
        return self._members[member]

    async def start_remaining(self, name: str) -> None:
        self.rest_starts += 1
        if self.rest_refusal is not None:
            raise self.rest_refusal
        for member in [one.name for one in self._members.values() if one.is_held_back]:
            self.change(member, running=True, pid=5000, started_at=time.time() - 1, starts=1)
            self.after_start(member)

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        found = self._members[member]
        paths = logs.sort_by_mtime((found.log_path, found.out_path))
        return tuple(LogTail(str(path), logs.tail_lines(path, lines)) for path in paths)

    async def diagnostics(self, name: str) -> dict[str, bytes]:
        return {f"logs/{one}.log": logs.tail(member.log_path) for one, member in self._members.items()}

    @asynccontextmanager
    async def open_route(self, deployment: Deployment) -> AsyncIterator[MemberRoute]:
        yield MemberRoute()

    async def direct_route(self, deployment: Deployment) -> MemberRoute | None:
        return MemberRoute() if self.network is None else await ComposeRuntime(self.home).direct_route(deployment)

    async def watch(self, name: str) -> AsyncIterator[MemberEvent]:
        queue: asyncio.Queue[MemberEvent] = asyncio.Queue()
        self._events.append(queue)
        while True:
            yield await queue.get()


class RecordingListener:
    """A progress listener that records everything it receives."""

    def __init__(self) -> None:
        self.pictures: list[ClusterStatus] = []
        self.entries: list[TimelineEntry] = []
        self.trouble: Problem | None = None

    def see(self, picture: ClusterStatus) -> None:
        self.pictures.append(picture)

    def hear(self, entry: TimelineEntry) -> None:
        self.entries.append(entry)

    def cut_short(self, trouble: Problem) -> None:
        self.trouble = trouble
