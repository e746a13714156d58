"""Parse members' JSON responses into records. Unexpected content raises `CallFailed`."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.model.observation import PdHealthSeen, PeerRole, PeerSeen, RegionSeen, StoreSeen
from drillyard.model.topology import safe_name

_LIST_HEAD = re.compile(r'\s*\{\s*"count":\s*(\d{1,18}),\s*"regions":\s*\[')


def health(body: Any) -> PdHealthSeen:
    return PdHealthSeen(
        tuple((safe_name(str(field(one, "name"))), field(one, "health") is True) for one in items(body))
    )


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
        is_tiflash=any(_is_tiflash(label) for label in items(meta.get("labels"))),
    )


def _is_tiflash(label: Any) -> bool:
    """True if the label marks a TiFlash store. This includes compute nodes, whose engine is `tiflash_compute`."""
    return optional(label, "key") == "engine" and str(optional(label, "value")).startswith("tiflash")


def list_head(text: str) -> dict[str, Any]:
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


def region(entry: Any) -> RegionSeen:
    return RegionSeen(
        region_id=number(field(entry, "id")),
        peers=tuple(_peer(peer) for peer in items(field(entry, "peers"))),
        leader_store=leader_store(entry),
        pending=tuple(_peer(peer).peer_id for peer in items(entry.get("pending_peers"))),
        down=tuple(_peer(field(peer, "peer")).peer_id for peer in items(entry.get("down_peers"))),
    )


def late_stores(entry: Any) -> set[int]:
    """Return the IDs of the stores that host a region's pending or down peers."""
    peers = [*items(entry.get("pending_peers")), *(field(down, "peer") for down in items(entry.get("down_peers")))]
    return {number(field(peer, "store_id")) for peer in peers}


def leader_store(entry: Any) -> int:
    leader = entry.get("leader") if isinstance(entry, dict) else None
    return number(leader.get("store_id", 0)) if isinstance(leader, dict) else 0


def _peer(entry: Any) -> PeerSeen:
    try:
        role = PeerRole(field(entry, "role_name"))
    except ValueError as error:
        raise CallFailed(calls.MALFORMED, f"invalid peer in the response: {error}") from error
    return PeerSeen(number(field(entry, "id")), number(field(entry, "store_id")), role)


def size(text: Any) -> int:
    """Convert a size such as "98.3GiB" or a plain number to bytes. Return 0 if it cannot be parsed."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)(?:([KMGTP]?)i?B)?", str(text))
    return int(float(found[1]) * 1024 ** " KMGTP".index(found[2] or " ")) if found else 0


def field(body: Any, *path: str) -> Any:
    for name in path:
        if not isinstance(body, dict) or name not in body:
            raise CallFailed(calls.MALFORMED, f"the response has no field {name!r}")
        body = body[name]
    return body


def optional(body: Any, name: str) -> Any:
    return body.get(name) if isinstance(body, dict) else None


def items(value: Any) -> list[Any]:
    if value is None:
        return []
    if not isinstance(value, list):
        raise CallFailed(calls.MALFORMED, "expected a list in the response")
    return value


def number(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise CallFailed(calls.MALFORMED, f"expected a number in the response, got {value!r}")
    return value
