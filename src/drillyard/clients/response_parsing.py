"""Parse members' JSON responses into records. Unexpected content raises `CallFailed`."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from functools import lru_cache
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.model.observation import ObservedPdHealth, ObservedPeer, ObservedRegion, ObservedStore, PeerRole
from drillyard.model.topology import safe_name

_LIST_HEAD = re.compile(r'\s*\{\s*"count":\s*(\d{1,18}),\s*"regions":\s*\[')


def parse_health(body: Any) -> ObservedPdHealth:
    return ObservedPdHealth(
        tuple(
            (safe_name(str(required_field(one, "name"))), required_field(one, "health") is True)
            for one in as_list(body)
        )
    )


def parse_store(entry: Any) -> ObservedStore:
    meta, status = required_field(entry, "store"), required_field(entry, "status")
    status = status if isinstance(status, dict) else {}
    return ObservedStore(
        store_id=as_int(required_field(meta, "id")),
        address=str(required_field(meta, "address")),
        state=str(required_field(meta, "state_name")),
        last_heartbeat=as_int(meta.get("last_heartbeat", 0)) / 1e9,
        leader_count=as_int(status.get("leader_count", 0)),
        region_count=as_int(status.get("region_count", 0)),
        version=str(meta.get("version", "")),
        git_hash=str(meta.get("git_hash", "")),
        capacity=parse_size(status.get("capacity")),
        available=parse_size(status.get("available")),
        is_tiflash=any(_is_tiflash(label) for label in as_list(meta.get("labels"))),
    )


def _is_tiflash(label: Any) -> bool:
    """True if the label marks a TiFlash store. This includes compute nodes, whose engine is `tiflash_compute`."""
    return optional_field(label, "key") == "engine" and str(optional_field(label, "value")).startswith("tiflash")


def parse_truncated_regions(text: str) -> dict[str, Any]:
    """Parse a truncated region list. Return the total count and the regions that were received in full."""
    begun = _LIST_HEAD.match(text)
    if begun is None:
        raise CallFailed(calls.MALFORMED, "the response is too large and is not a region list")
    regions, at, decoder = [], begun.end(), json.JSONDecoder()
    with suppress(ValueError, RecursionError):
        while (at := text.find("{", at)) > 0:
            entry, at = decoder.raw_decode(text, at)
            regions.append(entry)
    return {"count": int(begun[1]), "regions": regions}


def parse_region(entry: Any) -> ObservedRegion:
    return ObservedRegion(
        region_id=as_int(required_field(entry, "id")),
        peers=tuple(_parse_peer(peer) for peer in as_list(required_field(entry, "peers"))),
        leader_store=leader_store_id(entry),
        pending=tuple(_parse_peer(peer).peer_id for peer in as_list(entry.get("pending_peers"))),
        down=tuple(_parse_peer(required_field(peer, "peer")).peer_id for peer in as_list(entry.get("down_peers"))),
    )


def lagging_store_ids(entry: Any) -> set[int]:
    """Return the IDs of the stores that host a region's pending or down peers."""
    peers = [
        *as_list(entry.get("pending_peers")),
        *(required_field(down, "peer") for down in as_list(entry.get("down_peers"))),
    ]
    return {as_int(required_field(peer, "store_id")) for peer in peers}


def leader_store_id(entry: Any) -> int:
    leader = entry.get("leader") if isinstance(entry, dict) else None
    return as_int(leader.get("store_id", 0)) if isinstance(leader, dict) else 0


def _parse_peer(entry: Any) -> ObservedPeer:
    role = str(required_field(entry, "role_name"))
    return _build_peer(as_int(required_field(entry, "id")), as_int(required_field(entry, "store_id")), role)


@lru_cache(maxsize=4096)  # every probe cycle lists the same peers again
def _build_peer(peer_id: int, store_id: int, role: str) -> ObservedPeer:
    try:
        return ObservedPeer(peer_id, store_id, PeerRole(role))
    except ValueError as error:
        raise CallFailed(calls.MALFORMED, f"invalid peer in the response: {error}") from error


def parse_size(text: Any) -> int:
    """Convert a size such as "98.3GiB" or a plain number to bytes. Return 0 if it cannot be parsed."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)(?:([KMGTP]?)i?B)?", str(text))
    return int(float(found[1]) * 1024 ** " KMGTP".index(found[2] or " ")) if found else 0


def required_field(body: Any, *path: str) -> Any:
    for name in path:
        if not isinstance(body, dict) or name not in body:
            raise CallFailed(calls.MALFORMED, f"the response has no field {name!r}")
        body = body[name]
    return body


def optional_field(body: Any, name: str) -> Any:
    return body.get(name) if isinstance(body, dict) else None


def as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    if not isinstance(value, list):
        raise CallFailed(calls.MALFORMED, "expected a list in the response")
    return value


def as_int(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise CallFailed(calls.MALFORMED, f"expected a number in the response, got {value!r}")
    return value
