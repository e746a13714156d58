"""The members' JSON answers as records. Anything may be in them: what does not fit raises `CallFailed`."""

from __future__ import annotations

import re
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.tikv import Route
from drillyard.model.observation import PdHealthSeen, PeerRole, PeerSeen, RegionSeen, StoreSeen
from drillyard.wire import keys, metapb


def health(body: Any) -> PdHealthSeen:
    return PdHealthSeen(tuple((str(field(one, "name")), field(one, "health") is True) for one in items(body)))


def store(entry: Any) -> StoreSeen:
    meta, status = field(entry, "store"), field(entry, "status")
    status = status if isinstance(status, dict) else {}
    return StoreSeen(
        store_id=number(field(meta, "id")),
        address=str(field(meta, "address")),
        state=str(field(meta, "state_name")),
        last_heartbeat=number(meta.get("last_heartbeat", 0)) / 1e9,
        leader_count=number(status.get("leader_count", 0)),
        region_count=number(status.get("region_count", 0)),
        version=str(meta.get("version", "")),
        git_hash=str(meta.get("git_hash", "")),
        capacity=size(status.get("capacity")),
        available=size(status.get("available")),
    )


def region(entry: Any) -> RegionSeen:
    return RegionSeen(
        region_id=number(field(entry, "id")),
        peers=tuple(_peer(peer) for peer in items(field(entry, "peers"))),
        leader_store=leader_store(entry),
        pending=tuple(_peer(peer).peer_id for peer in items(entry.get("pending_peers"))),
        down=tuple(_peer(field(peer, "peer")).peer_id for peer in items(entry.get("down_peers"))),
    )


def late_stores(entry: Any) -> set[int]:
    """The stores of a region's pending and down peers."""
    peers = [*items(entry.get("pending_peers")), *(field(down, "peer") for down in items(entry.get("down_peers")))]
    return {number(field(peer, "store_id")) for peer in peers}


def leader_store(entry: Any) -> int:
    leader = entry.get("leader") if isinstance(entry, dict) else None
    return number(leader.get("store_id", 0)) if isinstance(leader, dict) else 0


def route(entry: Any, address: str) -> Route:
    """To the leader of a region, which is at this address."""
    seen = region(entry)
    conf_ver, version = (number(field(entry, "epoch", name)) for name in ("conf_ver", "version"))
    peers = [metapb.Peer(id=peer.peer_id, store_id=peer.store_id) for peer in seen.peers]
    meta = metapb.Region(id=seen.region_id, region_epoch={"conf_ver": conf_ver, "version": version}, peers=peers)
    leader = metapb.Peer(id=number(field(entry, "leader", "id")), store_id=seen.leader_store)
    return Route(key(entry, "start_key"), key(entry, "end_key"), meta, leader, address)


def key(entry: Any, name: str) -> bytes:
    try:
        return keys.from_hex(str(field(entry, name)))
    except keys.BadKey as error:
        raise CallFailed(calls.MALFORMED, f"in the answer, {error}") from error


def matched(raft_status: Any) -> dict[int, int]:
    """The last entry that each voter has confirmed, by peer id."""
    voters = field(raft_status, "voters")
    if not isinstance(voters, dict) or not all(peer.isdecimal() for peer in voters):
        raise CallFailed(calls.MALFORMED, "the answer holds no voters by their ids")
    return {int(peer): number(field(progress, "matched")) for peer, progress in voters.items()}


def _peer(entry: Any) -> PeerSeen:
    try:
        role = PeerRole(field(entry, "role_name"))
    except ValueError as error:
        raise CallFailed(calls.MALFORMED, f"the answer holds a peer with {error}") from error
    return PeerSeen(number(field(entry, "id")), number(field(entry, "store_id")), role)


def size(text: Any) -> int:
    """Bytes of a size as the servers write it ("98.3GiB", or a number); 0 for anything else."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)(?:([KMGTP]?)i?B)?", str(text))
    return int(float(found[1]) * 1024 ** " KMGTP".index(found[2] or " ")) if found else 0


def field(body: Any, *path: str) -> Any:
    for name in path:
        if not isinstance(body, dict) or name not in body:
            raise CallFailed(calls.MALFORMED, f"the answer has no {name!r}")
        body = body[name]
    return body


def items(value: Any) -> list[Any]:
    if value is None:
        return []
    if not isinstance(value, list):
        raise CallFailed(calls.MALFORMED, "the answer holds no list where one belongs")
    return value


def number(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise CallFailed(calls.MALFORMED, f"the answer holds {value!r} where a number belongs")
    return value
