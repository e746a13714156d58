"""Build requests for PD's etcd JSON gateway and parse its responses. `ClusterAccess.etcd` sends the requests."""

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
    """Return the JSON body of a successful response, or raise CallFailed."""
    if not isinstance(found := answer.json(), dict) or answer.status != 200:
        raise CallFailed(calls.STATUS, f"{member}: {found.get('error') if isinstance(found, dict) else answer.text}")
    return found


def number_in(found: dict[str, Any]) -> int:
    """Decode the first value of a range response as a big-endian ID. Return 0 if the range is empty."""
    return int.from_bytes(decoded((found.get("kvs") or [{}])[0].get("value", "")), "big")


def under(prefix: str) -> dict[str, str]:
    """Return the range of all keys under `prefix`, which must end with a slash."""
    return {"key": coded(prefix), "range_end": coded(f"{prefix[:-1]}0")}


def texts_in(found: dict[str, Any], prefix: str) -> dict[str, str]:
    """Decode a range response into a dict of strings, with `prefix` removed from the keys."""
    pairs = (
        [decoded(one.get(part, "")).decode(errors="replace") for part in ("key", "value")]
        for one in found.get("kvs", ())
    )
    return {key.removeprefix(prefix): value for key, value in pairs}
