"""Build requests for PD's etcd JSON gateway and parse its responses.

`ClusterAccess.request_etcd` sends the requests.
"""

from __future__ import annotations

import base64
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClientResponse

TTL_CONFIG_PREFIX = "/config/ttl/"
SAVED_SAFE_POINT_KEY = "/tidb/store/gcworker/saved_safe_point"  # clients refuse to read below this timestamp
OWN_SAFE_POINT_KEY = "/drillyard/gc/safe_point"  # the last safe point that Drillyard saved
MIN_START_TS_PREFIX = "/tidb/server/minstartts/"  # each TiDB server registers its oldest running transaction here


def encode_base64(data: bytes | str) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def decode_base64(text: str) -> bytes:
    return base64.b64decode(text)


def parse_response(answer: HttpClientResponse, member: str) -> dict[str, Any]:
    """Return the JSON body of a successful response, or raise CallFailed."""
    if not isinstance(found := answer.json(), dict) or answer.status != 200:
        raise CallFailed(calls.STATUS, f"{member}: {found.get('error') if isinstance(found, dict) else answer.text}")
    return found


def first_value_as_int(found: dict[str, Any]) -> int:
    """Decode the first value of a range response as a big-endian ID. Return 0 if the range is empty."""
    return int.from_bytes(decode_base64((found.get("kvs") or [{}])[0].get("value", "")), "big")


def decimal_values(found: dict[str, Any]) -> list[int]:
    """Return the values of a range response that are decimal numbers."""
    values = (decode_base64(pair.get("value", "")) for pair in found.get("kvs") or ())
    return [int(value) for value in values if value.isdigit()]


def prefix_range(prefix: str) -> dict[str, str]:
    """Return the range of all keys under `prefix`, which must end with a slash."""
    return {"key": encode_base64(prefix), "range_end": encode_base64(f"{prefix[:-1]}0")}


def decode_range(found: dict[str, Any], prefix: str) -> dict[str, str]:
    """Decode a range response into a dict of strings, with `prefix` removed from the keys."""
    pairs = (
        [decode_base64(one.get(part, "")).decode(errors="replace") for part in ("key", "value")]
        for one in found.get("kvs", ())
    )
    return {key.removeprefix(prefix): value for key, value in pairs}
