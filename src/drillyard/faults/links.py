"""Faults of the network: what is sent between two members, or a member and its clients, arrives late or not at all.

Emulated members take rules over HTTP and apply them to connections that were made to them (emulator/host/links.py), so
each end of a link gets its half. The rules of a member replace each other, and end by themselves after a while. So they
are always computed from all open faults of the deployment, and sent again and again, also because members that are
started again have other processes. When nobody sends them any more, they end.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from drillyard.access import ANSWER_S, ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import (
    Fault,
    FaultKind,
    FaultOption,
    FaultRefused,
    Undo,
    Value,
    check_abilities,
    open_faults,
)
from drillyard.model.deployment import name_option
from drillyard.model.member import Ability, DeployedMember

PATH = "/drillyard/links"
TTL_S = 6.0
RENEW_S = TTL_S / 3
CLIENTS, MEMBERS, ALL = "clients", "members", "all"
BOTH, TO, FROM = "both", "to", "from"
CUT_S = 0.5  # bytes that are late by so much are held back
SILENT_S = 1.0  # a member that takes longer does not answer

Way = tuple[str, str]  # from whom, to whom
Rules = list[dict[str, Any]]


# ---- pure: from faults to rules ----


def ways_of(target: str, options: Mapping[str, Value], members: Iterable[str]) -> tuple[Way, ...]:
    """The directed links that a fault is about."""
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


def condition_of(kind: str, options: Mapping[str, Value]) -> dict[str, Any]:
    """Delay or cut of the bytes on each way. A delay is of a round trip: both directions share it."""
    if kind == "cut":
        return {"is_cut": True}
    share = 2 if options["direction"] == BOTH else 1
    return {name: float(options[name]) / share for name in ("delay_ms", "jitter_ms")}


def _both(one: Mapping[str, Any] | None, other: Mapping[str, Any]) -> dict[str, Any]:
    """Two conditions on one way: delays add up."""
    if one is None:
        return dict(other)
    if one.get("is_cut") or other.get("is_cut"):
        return {"is_cut": True}
    return {name: one[name] + other[name] for name in other}


def rules_of(faults: Iterable[Fault], pids: Mapping[str, int | None]) -> dict[str, Rules]:
    """The rules that each member needs, by the processes that the members have now."""
    conditions: dict[Way, dict[str, Any]] = {}
    for fault in faults:
        for way in ways_of(fault.target, fault.options, pids):
            conditions[way] = _both(conditions.get(way), condition_of(fault.kind, fault.options))
    rules: dict[str, Rules] = defaultdict(list)
    running = [pid for pid in pids.values() if pid is not None]
    for name in pids:
        for peer in (*pids, CLIENTS):
            incoming, outgoing = conditions.get((peer, name)), conditions.get((name, peer))
            pid = pids.get(peer)
            if (incoming is None and outgoing is None) or (peer != CLIENTS and pid is None):
                continue
            of_whom = {"pids": running, "is_inverted": True} if peer == CLIENTS else {"pids": [pid]}
            rules[name].append({**of_whom, "incoming": incoming, "outgoing": outgoing})
    return rules


# ---- members ----


@dataclass(slots=True)
class _Sent:
    rules: Rules
    at: float


class _Rig:
    """The rules that this process gave to the members of all deployments; one at a time changes a deployment's
    rules."""

    def __init__(self) -> None:
        self.locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.sent: dict[tuple[int | None, str], _Sent] = {}  # by pid and identity
        self.silent_since: dict[tuple[int | None, str], float] = {}


_rig = _Rig()


async def _apply(cluster: ClusterAccess, *, is_all: bool = False) -> bool:
    """Bring every member's rules up to date, or only those that need it. False: one did not answer, and may still have
    older ones."""
    async with _rig.locks[str(cluster.deployment.directory)]:
        members = cluster.deployment.members
        faults = [fault for fault in open_faults(cluster) if fault.kind in ("cut", "latency")]
        wanted = rules_of(faults, {one.name: one.pid for one in members})
        now = cluster.clock.monotonic()
        running = [one for one in members if one.running and Ability.LINK_RULES in one.abilities]
        asked = [
            _send(cluster, one, wanted.get(one.name, [])) for one in running if is_all or _is_due(one, wanted, now)
        ]
        return all(await asyncio.gather(*asked))


def _is_due(member: DeployedMember, wanted: Mapping[str, Rules], now: float) -> bool:
    sent, rules = _rig.sent.get((member.pid, member.identity)), wanted.get(member.name, [])
    if sent is None or sent.rules != rules:
        return bool(rules or sent)
    return bool(rules) and now - sent.at >= RENEW_S


async def _send(cluster: ClusterAccess, member: DeployedMember, rules: Rules) -> bool:
    """Whether the member has no other rules than these. Those of one that is silent end by themselves."""
    now = cluster.clock.monotonic()
    orders = {"rules": rules, "ttl_s": TTL_S, "not_after": cluster.clock.now() + ANSWER_S}
    try:
        (await cluster.ask(member, "PUT", PATH, orders)).success()
    except CallFailed:
        return now - _rig.silent_since.setdefault((member.pid, member.identity), now) > TTL_S + ANSWER_S
    _rig.silent_since.pop((member.pid, member.identity), None)
    _rig.sent[member.pid, member.identity] = _Sent(rules, now)
    return True


async def _round_trip_ms(cluster: ClusterAccess, member: DeployedMember) -> float | None:
    """How long the member takes to answer a client; None: it does not."""
    began = cluster.clock.monotonic()
    try:
        await cluster.ask(member, "GET", "/status", timeout_s=SILENT_S)
    except CallFailed:
        return None
    return (cluster.clock.monotonic() - began) * 1000


# ---- the functions of the kinds ----


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    members = cluster.deployment.members
    target, peer = cluster.member(fault.target), str(fault.options["peer"])
    if peer not in (ALL, MEMBERS, CLIENTS):
        cluster.member(peer)
    if peer == target.name:
        raise FaultRefused(f"{peer} has no link to itself", f"give another member, or {CLIENTS}, {MEMBERS} or {ALL}")
    if fault.kind == "latency" and not float(fault.options["delay_ms"]) + float(fault.options["jitter_ms"]):
        raise FaultRefused("a latency of 0 ms changes nothing", "give delay_ms or jitter_ms")
    ends = {name for way in _ways(cluster, fault) for name in way}
    kind = next(one for one in KINDS if one.name == fault.kind)
    for end in (one for one in members if one.name in ends):
        check_abilities(kind, end.name, end.abilities)
    if not target.running:
        raise FaultRefused(
            f"{target.name} does not run",
            f"start it first (`drillyard start {target.name}{name_option(cluster.name)}`)",
        )
    return {"members": sorted(ends - {CLIENTS}), "before_ms": await _round_trip_ms(cluster, target)}


def _ways(cluster: ClusterAccess, fault: Fault) -> tuple[Way, ...]:
    return ways_of(fault.target, fault.options, [member.name for member in cluster.deployment.members])


def _resources(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return tuple(f"{fault.kind} from {one} to {other}" for one, other in _ways(cluster, fault))


def _cut_off(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    """A member that no other one reaches, or that reaches none."""
    return (fault.target,) if fault.options["peer"] in (ALL, MEMBERS) else ()


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _apply(cluster)


async def _hold(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    await _apply(cluster)
    return False


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    """`_is_undone` does it: it sends what is left and learns whether it arrived."""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await _apply(cluster, is_all=True)


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """To clients by a round trip; between members by how long bytes wait, which the members measure."""
    is_cut, target = fault.kind == "cut", cluster.member(fault.target)
    condition = condition_of(fault.kind, fault.options)
    least_ms = CUT_S * 1000 if is_cut else (condition["delay_ms"] + condition["jitter_ms"] / 4) / 2
    if fault.options["peer"] in (ALL, CLIENTS):
        before_ms, now_ms = undo["before_ms"], await _round_trip_ms(cluster, target)
        before = "" if before_ms is None else f" ({before_ms:.0f} ms before)"
        if is_cut:
            return f"{target.name} does not answer clients{before}" if now_ms is None else ""
        now_ms = SILENT_S * 1000 if now_ms is None else now_ms
        is_slower = now_ms - (before_ms or 0.0) > min(least_ms, SILENT_S * 500)
        return f"{target.name} answers clients after {now_ms:.0f} ms{before}" if is_slower else ""
    waited_ms = max(await asyncio.gather(*(_longest_wait_ms(cluster, name) for name in undo["members"])))
    return f"bytes have waited for {waited_ms:.0f} ms on the way" if waited_ms > least_ms else ""


async def _longest_wait_ms(cluster: ClusterAccess, name: str) -> float:
    member = cluster.member(name)
    if not member.running:
        return 0.0
    shown = (await cluster.ask(member, "GET", PATH)).success()
    return max((float(rule["longest_wait_ms"]) for rule in shown["rules"]), default=0.0)


_PEER = FaultOption("peer", ALL, f"The other end: a member, or {CLIENTS}, {MEMBERS}, or {ALL} of them.")
_DIRECTION = FaultOption("direction", BOTH, "What is sent to the target, from it, or both.", choices=(BOTH, TO, FROM))
_FUNCTIONS: dict[str, Any] = {
    "target": "a member",
    "plan": _plan,
    "inject": _inject,
    "effect": _effect,
    "undo": _undo,
    "is_undone": _is_undone,
    "resources": _resources,
    "hold": _hold,
    "hold_every_s": 0.5,
    "needs": frozenset({Ability.LINK_RULES}),
}

KINDS = (
    FaultKind(
        name="cut",
        about="Cut the network between a member and others: bytes wait, and nothing arrives.",
        seen="The member runs, and its peers or clients get no answer. Connections stay open.",
        undone_by="The bytes that waited arrive, as after a repaired cable. A restart does not help.",
        unavailable=_cut_off,
        options=(_PEER, _DIRECTION),
        **_FUNCTIONS,
    ),
    FaultKind(
        name="latency",
        about="Slow down the network between a member and others.",
        seen="The member answers late, and what needs its vote or its data takes longer.",
        undone_by="The network is as fast as before. A restart does not help.",
        options=(
            _PEER,
            _DIRECTION,
            FaultOption("delay_ms", 100.0, "How much longer a round trip takes."),
            FaultOption("jitter_ms", 0.0, "Up to so much more, at random."),
        ),
        **_FUNCTIONS,
    ),
)
