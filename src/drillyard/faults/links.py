"""Faults of the network: what is sent between two members, or a member and its clients, arrives late or not at all.

Emulated members take rules over HTTP and apply them to connections that were made to them (emulator/host/links.py), so
each end of a link gets its half. The rules of a member replace each other, and end by themselves after a while. So they
are always computed from all open faults of the deployment, and sent again and again, also because members that are
started again have other processes. When nobody sends them any more, they end.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo, Value
from drillyard.faults.site import ANSWER_S, Site, as_json
from drillyard.model.deployment import name_option
from drillyard.model.member import DeployedMember

PATH = "/drillyard/links"
TTL_S = 6.0
RENEW_S = TTL_S / 3
CLIENTS, MEMBERS, ALL = "clients", "members", "all"
BOTH, TO, FROM = "both", "to", "from"
CUT_S = 0.5  # bytes that are late by so much are held back
SILENT_S = 1.0  # a member that takes longer does not answer
EMULATED = "emulated"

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


async def _apply(site: Site, *, is_all: bool = False) -> bool:
    """Bring every member's rules up to date, or only those that need it. False: one did not answer, and may still have
    older ones."""
    async with _rig.locks[str(site.deployment.directory)]:
        members = site.deployment.members
        faults = [fault for fault in site.open_faults() if fault.kind in ("cut", "latency")]
        wanted = rules_of(faults, {one.name: one.pid for one in members})
        running = [one for one in members if one.running and one.kind == EMULATED]
        asked = [_send(site, one, wanted.get(one.name, [])) for one in running if is_all or _is_due(one, wanted)]
        return all(await asyncio.gather(*asked))


def _is_due(member: DeployedMember, wanted: Mapping[str, Rules]) -> bool:
    sent, rules = _rig.sent.get((member.pid, member.identity)), wanted.get(member.name, [])
    if sent is None or sent.rules != rules:
        return bool(rules or sent)
    return bool(rules) and time.monotonic() - sent.at >= RENEW_S


async def _send(site: Site, member: DeployedMember, rules: Rules) -> bool:
    """Whether the member has no other rules than these. Those of one that is silent end by themselves."""
    now = time.monotonic()
    orders = {"rules": rules, "ttl_s": TTL_S, "not_after": time.time() + ANSWER_S}
    try:
        as_json(await site.ask(member, "PUT", PATH, orders))
    except CallFailed:
        return now - _rig.silent_since.setdefault((member.pid, member.identity), now) > TTL_S + ANSWER_S
    _rig.silent_since.pop((member.pid, member.identity), None)
    _rig.sent[member.pid, member.identity] = _Sent(rules, now)
    return True


async def _round_trip_ms(site: Site, member: DeployedMember) -> float | None:
    """How long the member takes to answer a client; None: it does not."""
    began = time.monotonic()
    try:
        await site.ask(member, "GET", "/status", timeout_s=SILENT_S)
    except CallFailed:
        return None
    return (time.monotonic() - began) * 1000


# ---- the functions of the kinds ----


async def _plan(site: Site, fault: Fault) -> Undo:
    members = site.deployment.members
    target, peer = site.member(fault.target), str(fault.options["peer"])
    if peer not in (ALL, MEMBERS, CLIENTS):
        site.member(peer)
    if peer == target.name:
        raise FaultRefused(f"{peer} has no link to itself", f"give another member, or {CLIENTS}, {MEMBERS} or {ALL}")
    if fault.kind == "latency" and not float(fault.options["delay_ms"]) + float(fault.options["jitter_ms"]):
        raise FaultRefused("a latency of 0 ms changes nothing", "give delay_ms or jitter_ms")
    ends = {name for way in _ways(site, fault) for name in way}
    real = next((one for one in members if one.name in ends and one.kind != EMULATED), None)
    if real is not None:
        raise FaultRefused(f"{real.name} is a real server, which takes no rules for its links", "use emulated members")
    if not target.running:
        raise FaultRefused(
            f"{target.name} does not run", f"start it first (`drillyard start {target.name}{name_option(site.name)}`)"
        )
    return {"members": sorted(ends - {CLIENTS}), "before_ms": await _round_trip_ms(site, target)}


def _ways(site: Site, fault: Fault) -> tuple[Way, ...]:
    return ways_of(fault.target, fault.options, [member.name for member in site.deployment.members])


def _things(site: Site, fault: Fault) -> tuple[str, ...]:
    return tuple(f"{fault.kind} from {one} to {other}" for one, other in _ways(site, fault))


def _cut_off(site: Site, fault: Fault) -> tuple[str, ...]:
    """A member that no other one reaches, or that reaches none."""
    return (fault.target,) if fault.options["peer"] in (ALL, MEMBERS) else ()


async def _inject(site: Site, fault: Fault, undo: Undo) -> None:
    await _apply(site)


async def _hold(site: Site, fault: Fault, undo: Undo) -> bool:
    await _apply(site)
    return False


async def _undo(site: Site, undo: Undo) -> None:
    """`_is_undone` does it: it sends what is left and learns whether it arrived."""


async def _is_undone(site: Site, undo: Undo) -> bool:
    return await _apply(site, is_all=True)


async def _effect(site: Site, fault: Fault, undo: Undo) -> str:
    """To clients by a round trip; between members by how long bytes wait, which the members measure."""
    is_cut, target = fault.kind == "cut", site.member(fault.target)
    condition = condition_of(fault.kind, fault.options)
    least_ms = CUT_S * 1000 if is_cut else (condition["delay_ms"] + condition["jitter_ms"] / 4) / 2
    if fault.options["peer"] in (ALL, CLIENTS):
        before_ms, now_ms = undo["before_ms"], await _round_trip_ms(site, target)
        before = "" if before_ms is None else f" ({before_ms:.0f} ms before)"
        if is_cut:
            return f"{target.name} does not answer clients{before}" if now_ms is None else ""
        now_ms = SILENT_S * 1000 if now_ms is None else now_ms
        is_slower = now_ms - (before_ms or 0.0) > min(least_ms, SILENT_S * 500)
        return f"{target.name} answers clients after {now_ms:.0f} ms{before}" if is_slower else ""
    waited_ms = max(await asyncio.gather(*(_longest_wait_ms(site, name) for name in undo["members"])))
    return f"bytes have waited for {waited_ms:.0f} ms on the way" if waited_ms > least_ms else ""


async def _longest_wait_ms(site: Site, name: str) -> float:
    member = site.member(name)
    if not member.running:
        return 0.0
    shown = as_json(await site.ask(member, "GET", PATH))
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
    "things": _things,
    "hold": _hold,
    "hold_every_s": 0.5,
    "is_local": True,
}

KINDS = (
    FaultKind(
        name="cut",
        about="Cut the network between a member and others: bytes wait, and nothing arrives.",
        seen="The member runs, and its peers or clients get no answer. Connections stay open.",
        undone_by="The bytes that waited arrive, as after a repaired cable. A restart does not help.",
        silences=_cut_off,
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
