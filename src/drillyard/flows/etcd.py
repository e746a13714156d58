"""PD's etcd, through the JSON gateway of its members. It answers also while PD has no leader."""

from __future__ import annotations

import base64
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.model.topology import Role

ANSWER_S = 5.0


def coded(data: bytes | str) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def decoded(text: str) -> bytes:
    return base64.b64decode(text)


async def serving(cluster: ClusterAccess) -> list[str]:
    return [pd.name for pd in (await cluster.refresh()).of_role(Role.PD) if pd.running and not pd.paused]


async def ask(cluster: ClusterAccess, method: str, body: object, member: str | None = None) -> dict[str, Any]:
    """Of this member, or of the first that runs. Raises CallFailed."""
    if (member := member or next(iter(await serving(cluster)), None)) is None:
        raise CallFailed(calls.REFUSED, "no PD runs")
    answer = await cluster.ask(cluster.member(member), "POST", f"/v3/{method}", body, ANSWER_S)
    if not isinstance(found := answer.json(), dict) or answer.status != 200:
        raise CallFailed(calls.STATUS, f"{member}: {found.get('error') if isinstance(found, dict) else answer.text}")
    return found


async def number_at(cluster: ClusterAccess, key: str, member: str | None = None) -> int:
    """As PD writes ids; 0 if there is no such key."""
    pairs = (await ask(cluster, "kv/range", {"key": coded(key)}, member)).get("kvs") or [{}]
    return int.from_bytes(decoded(pairs[0].get("value", "")), "big")
