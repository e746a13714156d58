"""Drives an emulated PD and a real PD through the same states and compares their responses to fidelity.toml's
requests.

Both sides get identical fake stores, which register and send scripted heartbeats but never execute scheduling
operators. Any difference in the responses therefore comes from PD itself. The reported regions are already split
where a real PD would split them, so it requests no splits of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from typing import Any

from google.protobuf import json_format, text_format
from real_pd import RealPd

from drillyard.wire import (
    keyspacepb_services,
    meta_storagepb_services,
    metapb,
    pdpb,
    resource_manager_services,
)
from drillyard.wire.keys import encode
from drillyard.wire.method import Kind as RpcKind
from drillyard.wire.pdpb_late_services import LATEPD
from drillyard.wire.rpc import Channel, ClientStream, RpcError
from drillyard.wire.services import PD
from tests.support.normal_form import Names, in_order, is_unordered, normal, parts, unlike
from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until_async
from tools.fidelity_table import V1, FidelityRequest, State, Table

ANSWER_S = 20.0
OTHERS = {
    "Keyspace": keyspacepb_services,
    "MetaStorage": meta_storagepb_services,
    "ResourceManager": resource_manager_services,
}
BEAT_S = 2.0
LOST_S = 21.5  # PD marks a store as Disconnected after 20 s
GIB = 1 << 30
STRANGER = 1
LEARNER_REGION = 23


@dataclass(slots=True)
class Side:
    """One of the two PD clusters being compared, with its fake stores. The first member is the leader."""

    name: str
    ports: list[int]
    names: Names
    cluster_id: int
    channels: list[Channel] = field(default_factory=list)
    stores: dict[int, metapb.Store] = field(default_factory=dict)
    silent: set[int] = field(default_factory=set)
    streams: dict[int, ClientStream[Any, Any]] = field(default_factory=dict)
    closing: contextlib.AsyncExitStack = field(default_factory=contextlib.AsyncExitStack)

    @property
    def header(self) -> pdpb.RequestHeader:
        return pdpb.RequestHeader(cluster_id=self.cluster_id)

    async def call(self, method: Any, request: Any) -> Any:
        request.header.CopyFrom(self.header)
        return await self.channels[0].unary(method, request, timeout_s=ANSWER_S)

    # ---- fake stores ----

    async def put_store(self, store_id: int, **labels: str) -> None:
        store = metapb.Store(
            id=store_id,
            address=f"127.0.0.1:3{store_id}160",
            peer_address=f"127.0.0.1:3{store_id}160",
            status_address=f"127.0.0.1:3{store_id}180",
            version="8.1.0",
            git_hash="abc",
            start_timestamp=int(time.time()) - 100,
            deploy_path="/x",
            labels=[metapb.StoreLabel(key=key, value=value) for key, value in labels.items()],
        )
        answer = await self.call(PD.PutStore, pdpb.PutStoreRequest(store=store))
        assert not answer.header.error.message, answer
        self.stores[store_id] = store

    async def beat(self) -> None:
        for store_id, store in self.stores.items():
            if store_id in self.silent:
                continue
            stats = pdpb.StoreStats(
                store_id=store_id,
                capacity=100 * GIB,
                available=80 * GIB,
                used_size=1 << 20,
                region_count=5,
                start_time=store.start_timestamp,
                interval=pdpb.TimeInterval(start_timestamp=int(time.time()) - 10, end_timestamp=int(time.time())),
            )
            await self.call(PD.StoreHeartbeat, pdpb.StoreHeartbeatRequest(stats=stats))

    async def report(self, region: pdpb.RegionHeartbeatRequest) -> None:
        """Send a region heartbeat on the stream of the region's leader store."""
        store_id = region.leader.store_id
        if store_id not in self.streams:
            stream = await self.closing.enter_async_context(self.channels[0].open(PD.RegionHeartbeat))
            self.streams[store_id] = stream
            draining = asyncio.create_task(drain(stream))
            self.closing.callback(draining.cancel)
        region.header.CopyFrom(self.header)
        await self.streams[store_id].send(region)

    # ---- requests ----

    async def ask(self, question: FidelityRequest) -> dict[str, str]:
        """Send the request and return the normalised response, flattened to a mapping from field path to value."""
        place = 1 if question.whom == "follower" else 0
        if question.method == "rpc":
            told = await self._ask_rpc(question, place)
        else:
            told = await asyncio.to_thread(self._ask_http, question, place)
        if "body" in told and is_unordered(question.path.replace(V1, "~", 1)):
            told["body"] = in_order(told["body"])
        return {part: text for name, value in told.items() for part, text in parts(value, name).items()}

    def _ask_http(self, question: FidelityRequest, place: int) -> dict[str, Any]:
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[place], timeout=ANSWER_S)
        try:
            headers = {"Content-Type": "application/json"} if question.body else {}
            path = self.names.called(question.path)
            connection.request(question.method, path, question.body.encode() or None, headers)
            answer = connection.getresponse()
            body = answer.read().decode("utf-8", "replace")
            kind = answer.headers.get("Content-Type", "")
        except (OSError, http.client.HTTPException) as error:
            return {"status": f"none: {type(error).__name__}"}
        finally:
            connection.close()
        told: dict[str, Any] = {"status": answer.status, "type": kind}
        try:
            told["body"] = normal(json.loads(body), self.names, question.path.rpartition("/")[2])
            told["layout"] = "indented" if body.endswith("\n") else "compact"
        except ValueError:
            told["text"] = self.names.plain(body)
        return told

    async def _ask_rpc(self, question: FidelityRequest, place: int) -> dict[str, Any]:
        method = method_called(question.path)
        request = text_format.Parse(question.body, method.request())
        if "header" in request.DESCRIPTOR.fields_by_name:
            request.header.cluster_id = STRANGER if question.whom == "stranger" else self.cluster_id
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await self._call(method, request, place)
        except RpcError as error:
            return {"status": error.status.name, "message": self.names.plain(error.message)}
        except TimeoutError:
            return {"status": "none: no answer"}
        if answer is None:
            return {"status": "none: the stream ended"}
        told = json_format.MessageToDict(answer, preserving_proto_field_name=True)
        return {"status": "OK", "body": normal(told, self.names)}

    async def _call(self, method: Any, request: Any, place: int) -> Any:
        if method.kind is RpcKind.UNARY:
            return await self.channels[place].unary(method, request)
        async with self.channels[place].open(method) as stream:
            await stream.send(request)
            return await stream.recv()

    async def close(self) -> None:
        await self.closing.aclose()
        for channel in self.channels:
            channel.close()


def method_called(name: str) -> Any:
    """Look up a gRPC method by name: `Method` for the PD service, or `Service/Method` for another service."""
    service, _, method = name.rpartition("/")
    places = (LATEPD, PD) if not service else (getattr(OTHERS[service], service.upper()),)
    return next(getattr(place, method) for place in places if hasattr(place, method))


async def drain(stream: ClientStream[Any, Any]) -> None:
    with contextlib.suppress(RpcError):
        while await stream.recv() is not None:
            pass


@dataclass(frozen=True, slots=True)
class Compared:
    """Both PDs' responses to one request in one cluster state, and their differences."""

    state: str
    question: str
    unlike: Mapping[str, tuple[str, str]]  # field path -> (emulated value, real value)
    real: Mapping[str, str]
    emulated: Mapping[str, str]

    def __str__(self) -> str:
        lines = [f"[{self.state}] {self.question}"]
        return "\n".join([*lines, *(f"    {part}: {one} | real: {other}" for part, (one, other) in self.told)])

    @property
    def told(self) -> list[tuple[str, tuple[str, str]]]:
        """The differences to print. Individual body fields are omitted if the status already differs."""
        shown = list(self.unlike.items())
        if "status" in self.unlike:
            shown = [item for item in shown if item[0] in ("status", "type", "message", "text", "body")]
        return [(part, (one[:300], other[:300])) for part, (one, other) in shown]


# ---- the two clusters ----


async def emulated_side(pd: PdProcesses) -> Side:
    leader = await asyncio.to_thread(pd.wait_for_leader)
    assert leader == 0, "the first listed member should be the leader after the first boot"
    ports = dict(zip(pd.names, zip(pd.client_ports, pd.peer_ports, strict=True), strict=True))
    return await _side("emulated", ports, str(pd.home))


async def real_side(pd: RealPd) -> Side:
    leader = await until_async(
        lambda: f"pd{place}" if (place := pd.leader()) is not None else "", "the real PD has a leader"
    )
    ports = {f"pd{place}": pair for place, pair in enumerate(zip(pd.client_ports, pd.peer_ports, strict=True))}
    return await _side("real", ports, str(pd.home), leader)


async def _side(name: str, ports: dict[str, tuple[int, int]], home: str, leader: str = "pd0") -> Side:
    """Build a `Side` with the members sorted by name, after swapping the leader with pd0."""
    order = sorted(ports, key=lambda member: (member != leader, member if member != "pd0" else leader))
    channels = [Channel("127.0.0.1", ports[member][0]) for member in order]
    members = await channels[0].unary(PD.GetMembers, pdpb.GetMembersRequest(), timeout_s=ANSWER_S)
    stands = {str(members.header.cluster_id): "<cluster>", home: "<home>"}
    stands |= {str(member.member_id): f"<id of {member.name}>" for member in members.members}
    for member, (client, peer) in ports.items():
        stands |= {f"127.0.0.1:{client}": f"<client of {member}>", f"127.0.0.1:{peer}": f"<peer of {member}>"}
    client_ports = [ports[member][0] for member in order]
    return Side(name, client_ports, Names(stands, leader), members.header.cluster_id, channels)


# ---- cluster states ----


def bounds() -> list[bytes]:
    """Return a real PD's initial region boundaries, which enclose keyspace 0's raw and transactional keys."""
    marks = (b"r\x00\x00\x00", b"r\x00\x00\x01", b"x\x00\x00\x00", b"x\x00\x00\x01")
    return [b"", *(encode(mark) for mark in marks), b""]


def healthy_region(place: int) -> pdpb.RegionHeartbeatRequest:
    """Return the heartbeat for one of five three-voter regions. The last one has the bootstrap region's ID."""
    region_id = (20, 21, 22, LEARNER_REGION, 4)[place]
    first = 101 + 10 * place
    peers = [metapb.Peer(id=first + at, store_id=1 + at) for at in range(3)]
    cuts = bounds()
    region = metapb.Region(
        id=region_id,
        start_key=cuts[place],
        end_key=cuts[place + 1],
        region_epoch=metapb.RegionEpoch(conf_ver=5, version=5),
        peers=peers,
    )
    now = int(time.time())
    return pdpb.RegionHeartbeatRequest(
        region=region,
        leader=peers[place % 2],
        term=6,
        approximate_size=(place + 1) << 20,
        approximate_keys=1000 * (place + 1),
        bytes_written=1000 * (place + 1),
        keys_written=10 * (place + 1),
        interval=pdpb.TimeInterval(start_timestamp=now - 60, end_timestamp=now),
    )


def degraded_region() -> pdpb.RegionHeartbeatRequest:
    """Return the heartbeat for a region with four peers, including a pending learner and a down peer."""
    told = healthy_region(3)
    told.region.peers.append(metapb.Peer(id=135, store_id=4, role=metapb.Learner))
    told.region.region_epoch.conf_ver = 6
    told.pending_peers.append(told.region.peers[3])
    told.down_peers.append(pdpb.PeerStats(peer=told.region.peers[2], down_seconds=7))
    return told


def joint_region() -> pdpb.RegionHeartbeatRequest:
    """Return the heartbeat for a region in joint consensus, with one incoming and one demoting voter."""
    told = healthy_region(2)
    told.region.peers[1].role = metapb.IncomingVoter
    told.region.peers[2].role = metapb.DemotingVoter
    told.region.region_epoch.conf_ver = 7
    return told


async def bootstrapped(side: Side) -> None:
    epoch = metapb.RegionEpoch(conf_ver=1, version=1)
    region = metapb.Region(id=4, region_epoch=epoch, peers=[metapb.Peer(id=5, store_id=1)])
    store = metapb.Store(id=1, address="127.0.0.1:31160", version="8.1.0")
    await side.call(PD.Bootstrap, pdpb.BootstrapRequest(store=store, region=region))


async def healthy(side: Side) -> None:
    for store_id in (1, 2, 3):
        await side.put_store(store_id, zone=f"z{store_id}", host=f"h{store_id}")
    await side.beat()
    for place in range(5):
        await side.report(healthy_region(place))
    await until_async(lambda: _are_serving(side), f"three stores serve, {side.name}")
    await until_async(lambda: _count(side, "regions/count") == 5, f"five regions, {side.name}")
    await until_async(lambda: _leaders(side) == 5, f"five leaders, {side.name}")
    await until_async(lambda: _has_schedulers(side), f"the schedulers are loaded, {side.name}", timeout_s=60)


async def store_being_removed(side: Side) -> None:
    await side.put_store(4)
    side.silent.add(3)
    await side.beat()
    await side.report(degraded_region())
    await side.report(joint_region())
    await until_async(lambda: _are_serving(side), f"the fourth store serves, {side.name}")
    await until_async(lambda: _count(side, "regions/check/learner-peer"), f"the learner is known, {side.name}")


async def store_removed(side: Side) -> None:
    """Remove the learner, which is the offline store's last peer, and wait until the store is a tombstone."""
    for place, conf_ver in ((2, 9), (3, 7)):
        healed = healthy_region(place)
        healed.region.region_epoch.conf_ver = conf_ver
        await side.report(healed)
    await until_async(lambda: _state_of(side, 4) == "Tombstone", f"store 4 is a tombstone, {side.name}", timeout_s=30)
    await until_async(
        lambda: _state_of(side, 3) == "Disconnected", f"store 3 is disconnected, {side.name}", timeout_s=LOST_S + 5
    )
    await side.beat()  # a real PD drops a tombstone's traffic statistics at another store's next heartbeat


RESIGNS = "leader resigned"
DRIVERS: Mapping[str, Callable[[Side], Coroutine[Any, Any, None]]] = {
    "bootstrapped": bootstrapped,
    "healthy": healthy,
    "store being removed": store_being_removed,
    "store removed": store_removed,
}


def _get(side: Side, path: str) -> Any:
    return side._ask_http(FidelityRequest.parse(f"GET ~/{path}"), 0).get("body")


def _count(side: Side, path: str) -> int:
    told = _get(side, path)
    return int(told["count"]) if isinstance(told, dict) else 0


def _leaders(side: Side) -> int:
    told = _get(side, "regions")
    regions = (told.get("regions") or []) if isinstance(told, dict) else []
    return sum(1 for region in regions if region["leader"].get("store_id"))


def _has_schedulers(side: Side) -> bool:
    """True if the schedulers are loaded. A real PD loads them a few seconds after the first region heartbeats."""
    schedule = _get(side, "config")["schedule"]
    return len(schedule["schedulers-payload"] or ()) >= len(schedule["schedulers-v2"])


def _are_serving(side: Side) -> bool:
    """True if all stores are in the Serving state. A real PD only checks new stores every ten seconds."""
    told = _get(side, "stores")
    stores = told["stores"] if isinstance(told, dict) else []
    return all(store["store"].get("node_state") == 1 for store in stores)


def _state_of(side: Side, store_id: int) -> str:
    told = _get(side, f"store/{store_id}")
    return str(told["store"]["state_name"]) if isinstance(told, dict) and "store" in told else ""


class LeaderLost(Exception):
    """The PD leader changed unexpectedly during the comparison."""


async def tell(table: Table, sides: tuple[Side, Side]) -> list[Compared]:
    """Drive both sides through every state in the table and return all comparisons."""
    found: list[Compared] = []
    hearts = [asyncio.create_task(_beat_on(side)) for side in sides]
    try:
        for state in table.states:
            if state.name == RESIGNS:
                await _check_leaders(sides)
            if state.name in DRIVERS:
                await asyncio.gather(*(DRIVERS[state.name](side) for side in sides))
            found += await _compare(state, sides)
    except (AssertionError, RpcError):
        await _check_leaders(sides)
        raise
    finally:
        for heart in hearts:
            heart.cancel()
        await asyncio.gather(*hearts, return_exceptions=True)
        await asyncio.gather(*(side.close() for side in sides))
    return found


async def _check_leaders(sides: tuple[Side, Side]) -> None:
    for side in sides:
        members = await side.channels[0].unary(PD.GetMembers, pdpb.GetMembersRequest(), timeout_s=ANSWER_S)
        if members.leader.name != side.names.leader:
            raise LeaderLost(f"{side.name}: {members.leader.name or 'nobody'} instead of {side.names.leader}")


async def _beat_on(side: Side) -> None:
    while True:
        await asyncio.sleep(BEAT_S)
        await side.beat()


async def _compare(state: State, sides: tuple[Side, Side]) -> list[Compared]:
    found = []
    for question in state.questions:
        ours, theirs = await asyncio.gather(*(side.ask(question) for side in sides))
        found.append(Compared(state.name, question.text, unlike(ours, theirs), theirs, ours))
    return found
