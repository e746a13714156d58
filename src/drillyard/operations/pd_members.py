"""Query each PD member for its health and its view of the leader. Failed queries are reported, not retried."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import closing, suppress
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import response_parsing
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd import PdClient
from drillyard.health.log_lines import parse_log_time
from drillyard.health.report import member_state_name
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role

RESPONSE_TIMEOUT_S, TIMESTAMP_S = 2.0, 0.4
LINES = 5000
LEADER_READY_MESSAGE = (
    "leader is ready to serve"  # logged by each new PD leader; the API does not expose the election time
)


async def pd_members(cluster: ClusterAccess) -> dict[str, Any]:
    deployment = await cluster.require_running()
    await cluster.connect()
    pds = deployment.members_with_role(Role.PD)
    rows = await asyncio.gather(*(_query_member(cluster, pd) for pd in pds))
    named = Counter(row["names_leader"] for row in rows if row.get("names_leader") and row["healthy"])
    leader = next((name for name, _ in named.most_common(1)), None)
    since = await _leader_elected_at(cluster, leader) if leader and leader in [pd.name for pd in pds] else 0.0
    return {
        "leader": leader,
        "leads_for_s": round(cluster.clock.now() - since) if since else None,
        "timestamps_ahead_s": next(
            iter([await timestamp_skew_s(cluster, pd) for pd in pds if pd.name == leader]), None
        ),
        "members": rows,
    }


async def timestamp_skew_s(cluster: ClusterAccess, leader: DeployedMember) -> int | None:
    """Return how many seconds PD's timestamps are ahead of the local clock, or None if the request fails."""
    with suppress(CallFailed), closing(PdClient(leader.name, leader.address, cluster.resolve_address)) as client:
        ((physical_ms, _),) = await client.timestamps(cluster.cluster_id, 1, timeout_s=TIMESTAMP_S)
        return round(physical_ms / 1000 - cluster.clock.now())
    return None


async def _query_member(cluster: ClusterAccess, pd: DeployedMember) -> dict[str, Any]:
    row: dict[str, Any] = {"name": pd.name, "address": pd.address, "state": member_state_name(pd), "healthy": False}
    if not pd.running or pd.paused:
        return row

    async def query_leader() -> None:
        row["names_leader"] = (await client.members(timeout_s=RESPONSE_TIMEOUT_S)).leader.name or None

    async def query_health() -> None:
        answer = await client.query_health(timeout_s=RESPONSE_TIMEOUT_S)
        row["healthy"] = (
            answer.status == 200 and str(response_parsing.required_field(answer.json(), "health")).lower() == "true"
        )

    with closing(PdClient(pd.name, pd.address, cluster.resolve_address)) as client:
        for failure in await asyncio.gather(query_leader(), query_health(), return_exceptions=True):
            if isinstance(failure, CallFailed):
                row["error"] = failure.text
            elif failure is not None:
                raise failure
    return row


async def _leader_elected_at(cluster: ClusterAccess, leader: str) -> float:
    """Return the time at which the PD became leader, or 0 if its recent log lines do not show it."""
    tails = await cluster.runtime.log_tails(cluster.name, leader, LINES)
    return max(
        (parse_log_time(line, 0.0) for tail in tails for line in tail.lines if LEADER_READY_MESSAGE in line),
        default=0.0,
    )
