"""The forms of etcd's JSON gateway in PD. `ClusterAccess.etcd` sends the requests."""

from __future__ import annotations

import base64
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpAnswer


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
