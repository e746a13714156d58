"""Implementation of `contract.LinkControl` for local members.

Network fault rules are applied by each emulated member, or by the relay in front of a real server. Rules affect only
incoming connections, so both ends of a link need them. Rules identify peers by PID, and expire unless they are
renewed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import asdict
from typing import Any

from drillyard.clients.calls import CallFailed
from drillyard.model.deployment import Deployment
from drillyard.model.links import CLIENT_PORT, CLIENTS, Conditions, LinkDirection, LinkStats
from drillyard.model.member import EMULATED, Ability, DeployedMember
from drillyard.runtimes.local.controls import (
    TTL_S,
    UnresponsiveMembers,
    call_control_endpoint,
    call_relay,
    process_key,
    with_expiry,
)
from drillyard.system.waiting import CLOCK
from drillyard.wire.controls import LINKS

RENEW_S = TTL_S / 3

Rules = list[dict[str, Any]]


def build_rules(member: str, conditions: Conditions, pids: Mapping[str, int | None], client_port: int = 0) -> Rules:
    """Build a member's link rules from the members' current PIDs. The first matching rule applies."""
    running = {name: pid for name, pid in pids.items() if pid is not None}
    callers: dict[str, dict[str, Any]] = {
        CLIENT_PORT: {"pids": [pids.get(member)], "is_inverted": True, "port": client_port}
    }
    callers |= {name: {"pids": [pid]} for name, pid in running.items()}
    callers[CLIENTS] = {"pids": list(running.values()), "is_inverted": True}
    rules = []
    for peer, caller in callers.items():
        both = {"incoming": conditions.get((peer, member)), "outgoing": conditions.get((member, peer))}
        if any(both.values()):
            rules.append(caller | {name: condition and asdict(condition) for name, condition in both.items()})
    return rules


class LocalLinkControl:
    def __init__(self) -> None:
        self._sent: dict[tuple[int | None, str], tuple[Rules, float]] = {}  # process -> (rules, time sent)
        self._unresponsive = UnresponsiveMembers()
        self.lock = asyncio.Lock()

    async def apply(self, deployment: Deployment, conditions: Conditions, *, is_all: bool = False) -> bool:
        pids = {member.name: member.pid for member in deployment.members}
        wanted = [
            (member, build_rules(member.name, conditions, pids, _port_of(member)))
            for member in _members_with_link_control(deployment)
        ]
        sends = [
            self._send(deployment, one, rules) for one, rules in wanted if is_all or self._needs_update(one, rules)
        ]
        return all(await asyncio.gather(*sends))

    def _needs_update(self, member: DeployedMember, rules: Rules) -> bool:
        sent, at = self._sent.get(process_key(member), ([], 0.0))
        return sent != rules or (bool(rules) and CLOCK.monotonic() - at >= RENEW_S)

    async def _send(self, deployment: Deployment, member: DeployedMember, rules: Rules) -> bool:
        """Send the rules to a member. Return True if its previous rules were replaced or have certainly expired."""
        now = CLOCK.monotonic()
        try:
            await _call_link_control(deployment, member, with_expiry(rules=rules))
        except CallFailed:
            return self._unresponsive.has_expired(member)
        self._unresponsive.mark_responsive(member)
        self._sent[process_key(member)] = (rules, now)
        return True

    async def measure(self, deployment: Deployment, ways: Collection[LinkDirection]) -> LinkStats:
        names, links = {member.pid: member.name for member in deployment.members}, {frozenset(way) for way in ways}
        ends = [
            member for member in _members_with_link_control(deployment) if any(member.name in link for link in links)
        ]
        answers = await asyncio.gather(*(_call_link_control(deployment, end) for end in ends), return_exceptions=True)
        return LinkStats.aggregate(
            rule
            for member, answer in zip(ends, answers, strict=True)
            if not isinstance(answer, BaseException)  # a paused member cannot respond
            for rule in answer["rules"]
            if {member.name, CLIENTS if rule["is_inverted"] else names.get(rule["pids"][0])} in links
        )


def _port_of(member: DeployedMember) -> int:
    return int(member.address.rpartition(":")[2])


def _members_with_link_control(deployment: Deployment) -> list[DeployedMember]:
    return [member for member in deployment.members if member.running and Ability.LINK_RULES in member.abilities]


async def _call_link_control(deployment: Deployment, member: DeployedMember, settings: object = None) -> Any:
    """Send `settings`, if given, and return the member's rules with their measurements. Raises CallFailed."""
    if member.kind == EMULATED:
        return await call_control_endpoint(deployment.directory, member, LINKS, settings)
    return await call_relay(deployment.directory, member, settings)
