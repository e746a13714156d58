"""The forms of etcd's JSON gateway in PD. `ClusterAccess.etcd` sends the requests."""

from __future__ import annotations

import base64
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpAnswer

TEMPORARY = "/config/ttl/"


def coded(data: bytes | str) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def decoded(text: str) -> bytes:
    return base64.b64decode(text)


def result_of(answer: HttpAnswer, member: str) -> dict[str, Any]:
    """Raises CallFailed."""
    if not isinstance(found := answer.json(), dict) or answer.status != 200:
        raise CallFailed(calls.STATUS, f"{member}: {found.get('error') if isinstance(found, dict) else answer.text}")
    return found


def number_in(found: dict[str, Any]) -> int:
    """The first value of a range, as PD writes ids; 0 if there is none."""
    return int.from_bytes(decoded((found.get("kvs") or [{}])[0].get("value", "")), "big")


def under(prefix: str) -> dict[str, str]:
    """The range of a prefix that ends with a slash."""
    return {"key": coded(prefix), "range_end": coded(f"{prefix[:-1]}0")}


def texts_in(found: dict[str, Any], prefix: str) -> dict[str, str]:
    """The values of a range, by their keys without the prefix."""
    pairs = (
        [decoded(one.get(part, "")).decode(errors="replace") for part in ("key", "value")]
        for one in found.get("kvs", ())
    )
    return {key.removeprefix(prefix): value for key, value in pairs}
