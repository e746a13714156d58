"""Network faults: delay or drop traffic between members, or between a member and its clients.

The runtime is given a set of link conditions (delay, loss or partition). Each set replaces the previous one, so it
must cover all of the cluster's open faults. The set is resent periodically, because conditions expire and because a
member loses its conditions when it restarts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import (
    Fault,
    FaultKind,
    FaultOption,
    FaultRefused,
    Undo,
    Value,
    check_abilities,
    faults_in_effect,
)
from drillyard.model.deployment import format_name_option
from drillyard.model.links import CLIENT_PORT, CLIENTS, Conditions, LinkCondition, LinkDirection
from drillyard.model.member import Ability, DeployedMember
from drillyard.model.topology import Role

BLOCK_PORT = "block-port"
MEMBERS, ALL = "members", "all"
BOTH, TO, FROM = "both", "to", "from"
CUT_THRESHOLD_S = 0.5  # a link counts as cut once traffic has been held up for this long
RESPONSE_TIMEOUT_S = 1.0  # a member counts as unresponsive after this timeout


# ---- Converting faults to link conditions ----


def affected_links(target: str, options: Mapping[str, Value], members: Iterable[str]) -> tuple[LinkDirection, ...]:
    """Return the (source, destination) links that a fault affects."""
    peer, direction = str(options["peer"]), options["direction"]
    others = [name for name in members if name != target]
    peers = {ALL: [*others, CLIENTS], MEMBERS: others}.get(peer, [peer])
    ways = []
    for each in peers:
        if direction != FROM:
            ways.append((each, target))
        if direction != TO:
            ways.append((target, each))
    return tuple(ways)


def link_condition_for(kind: str, options: Mapping[str, Value]) -> LinkCondition:
    """Return the `LinkCondition` for each affected link. A two-way delay is split evenly between the directions."""
    if kind == "cut":
        return LinkCondition(is_cut=True)
    if kind == "packet-loss":
        return LinkCondition(loss=float(options["percent"]) / 100)
    share = 2 if options["direction"] == BOTH else 1
    return LinkCondition(float(options["delay_ms"]) / share, float(options["jitter_ms"]) / share)


def combine_link_conditions(faults: Iterable[Fault], members: Collection[str]) -> Conditions:
    conditions: dict[LinkDirection, LinkCondition] = {}
    for fault in faults:
        if fault.kind == BLOCK_PORT:
            conditions[CLIENT_PORT, fault.target] = conditions[fault.target, CLIENT_PORT] = LinkCondition(is_cut=True)
            continue
        for way in affected_links(fault.target, fault.options, members):
            conditions[way] = link_condition_for(fault.kind, fault.options).combined(
                conditions.get(way, LinkCondition())
            )
    return conditions


# ---- Applying and measuring link conditions ----


def current_link_conditions(cluster: ClusterAccess) -> Conditions:
    faults = [fault for fault in faults_in_effect(cluster) if any(fault.kind == kind.name for kind in KINDS)]
    return combine_link_conditions(faults, [member.name for member in cluster.deployment.members])


async def _apply_link_conditions(cluster: ClusterAccess, *, is_all: bool = False) -> bool:
    """Send the current link conditions to the runtime. Return False if stale conditions may remain."""
    async with cluster.link_control.lock:
        return await cluster.link_control.apply(cluster.deployment, current_link_conditions(cluster), is_all=is_all)


async def _round_trip_ms(cluster: ClusterAccess, member: DeployedMember) -> float | None:
    """Measure the member's response time as seen by a client. Return None if it does not respond."""
    await cluster.connect()
    began = cluster.clock.monotonic()
    try:
        await cluster.ask(member, "GET", "/status", timeout_s=RESPONSE_TIMEOUT_S)
    except CallFailed:
        return None
    return (cluster.clock.monotonic() - began) * 1000


# ---- Fault kind callbacks ----


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    members = cluster.deployment.members
    target, peer = cluster.member(fault.target), str(fault.options["peer"])
    if peer not in (ALL, MEMBERS, CLIENTS):
        cluster.member(peer)
    if peer == target.name:
        raise FaultRefused(
            f"{peer} cannot be both the target and the peer",
            f"set peer to another member, or to `{CLIENTS}`, `{MEMBERS}` or `{ALL}`",
        )
    if fault.kind == "latency" and not float(fault.options["delay_ms"]) + float(fault.options["jitter_ms"]):
        raise FaultRefused("a latency of 0 ms has no effect", "set delay_ms or jitter_ms")
    if fault.kind == "packet-loss" and not 0 < float(fault.options["percent"]) < 100:
        raise FaultRefused(
            "packet loss must be above 0 and below 100 percent", "use the `cut` fault to drop all traffic"
        )
    ends = {name for way in _affected_links(cluster, fault) for name in way}
    kind = next(one for one in KINDS if one.name == fault.kind)
    for end in (member for member in members if member.name in ends):
        check_abilities(kind, end.name, end.abilities)
    if not target.running:
        raise FaultRefused(
            f"{target.name} is not running",
            f"start it first (`drillyard start {target.name}{format_name_option(cluster.name)}`)",
        )
    return {"before_ms": await _round_trip_ms(cluster, target)}


def _affected_links(cluster: ClusterAccess, fault: Fault) -> tuple[LinkDirection, ...]:
    return affected_links(fault.target, fault.options, [member.name for member in cluster.deployment.members])


def _affected_resources(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return tuple(f"{fault.kind} from {one} to {other}" for one, other in _affected_links(cluster, fault))


def _isolated_members(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    """Return the target member if the fault cuts its links to all other members, even in only one direction."""
    return (fault.target,) if fault.options["peer"] in (ALL, MEMBERS) else ()


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _apply_link_conditions(cluster)


async def _maintain(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    await _apply_link_conditions(cluster)
    return False


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    """Do nothing. `_is_undone` does the work, by resending the link conditions without this fault."""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await _apply_link_conditions(cluster, is_all=True)


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """Describe the fault's measured effect.

    A link to clients is measured by timing a request. Links between members are measured by the runtime.
    """
    is_cut, target = fault.kind == "cut", cluster.member(fault.target)
    condition = link_condition_for(fault.kind, fault.options)
    least_ms = CUT_THRESHOLD_S * 1000 if is_cut else (condition.delay_ms + condition.jitter_ms / 4) / 2
    if fault.options["peer"] in (ALL, CLIENTS):
        # This request also generates the traffic needed to measure packet loss.
        before_ms, now_ms = undo["before_ms"], await _round_trip_ms(cluster, target)
        before = "" if before_ms is None else f" (previously {before_ms:.0f} ms)"
        if is_cut:
            return f"{target.name} does not respond to clients{before}" if now_ms is None else ""
        if not condition.loss:
            after = f"more than {RESPONSE_TIMEOUT_S * 1000:.0f}" if now_ms is None else f"{now_ms:.0f}"
            is_slower = now_ms is None or now_ms - (before_ms or 0.0) > min(least_ms, RESPONSE_TIMEOUT_S * 500)
            return f"{target.name} responds to clients in {after} ms{before}" if is_slower else ""
    measure = await cluster.link_control.measure(cluster.deployment, _affected_links(cluster, fault))
    if measure.lost and fault.kind != "latency":
        return f"packets lost: {measure.lost} of {measure.packets}"
    has_waited = measure.longest_wait_ms > least_ms and not condition.loss
    return f"traffic was held up for {measure.longest_wait_ms:.0f} ms" if has_waited else ""


async def _plan_block_port(cluster: ClusterAccess, fault: Fault) -> Undo:
    if cluster.member(fault.target).role is not Role.PD:
        raise FaultRefused(
            f"{fault.target} is a TiKV store, which uses the same port for clients and peers",
            "choose a PD member, or use the `cut` fault",
        )
    return await _plan_undo(cluster, replace(fault, options=_TO_CLIENTS))


async def _measure_blocked_port(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    member = cluster.member(fault.target)
    took_ms = await _round_trip_ms(cluster, member)
    return f"{member.address} does not respond" if took_ms is None else ""


_TO_CLIENTS = {"peer": CLIENTS, "direction": BOTH}
_PEER = FaultOption(
    "peer",
    ALL,
    f"The other end of the affected links: a member name, `{CLIENTS}`, `{MEMBERS}` (all other members) or "
    f"`{ALL}` (clients and members).",
)
_DIRECTION = FaultOption(
    "direction", BOTH, "Affect traffic to the target, from the target, or in both directions.", choices=(BOTH, TO, FROM)
)
_SHARED_FIELDS: dict[str, Any] = {
    "target": "any member",
    "plan": _plan_undo,
    "inject": _inject,
    "effect": _measure_effect,
    "undo": _undo,
    "is_undone": _is_undone,
    "resources": _affected_resources,
    "hold": _maintain,
    "hold_every_s": 0.5,
    "needs": frozenset({Ability.LINK_RULES}),
}

KINDS = (
    FaultKind(
        name="cut",
        about="Partition the network between a member and its peers or clients.",
        seen="The member keeps running, but its peers or clients get no response. Connections stay open.",
        undone_by="The link is restored and the queued traffic is delivered. Restarting the member does not end the "
        "fault.",
        unavailable=_isolated_members,
        options=(_PEER, _DIRECTION),
        **_SHARED_FIELDS,
    ),
    FaultKind(
        name="latency",
        about="Add network latency between a member and its peers or clients.",
        seen="The member responds slowly, which delays requests that need its vote or its data.",
        undone_by="The extra latency is removed. Restarting the member does not end the fault.",
        options=(
            _PEER,
            _DIRECTION,
            FaultOption("delay_ms", 100.0, "Latency added to each round trip, in milliseconds."),
            FaultOption("jitter_ms", 0.0, "Maximum random latency added on top of the delay, in milliseconds."),
        ),
        **_SHARED_FIELDS,
    ),
    FaultKind(
        name="packet-loss",
        about="Drop some of the packets between a member and its peers or clients.",
        seen="Most responses arrive on time, but some take 200 ms or much longer because of TCP retransmissions.",
        undone_by="Packets are no longer dropped. Restarting the member does not end the fault.",
        options=(
            _PEER,
            _DIRECTION,
            FaultOption("percent", 10.0, "Percentage of packets to drop in each direction (above 0 and below 100)."),
        ),
        effect_within_s=15.0,
        **_SHARED_FIELDS,
    ),
    FaultKind(
        name=BLOCK_PORT,
        about="Block a PD member's client port, like a firewall. Its peer port stays open.",
        seen="Requests to the client port get no response, whether they come from clients, stores or other PD "
        "members. If the member is the PD leader, it keeps the leadership.",
        undone_by="The port is unblocked and the queued traffic is delivered. Restarting the member does not unblock "
        "the port, but lets another member become the leader.",
        **_SHARED_FIELDS
        | {
            "target": "a PD member",
            "plan": _plan_block_port,
            "effect": _measure_blocked_port,
            "resources": lambda cluster, fault: (f"the client port of {fault.target}",),
            "needs": frozenset({Ability.PORT_RULES}),
        },
    ),
)
