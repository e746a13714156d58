"""Implementation of `contract.LinkControl` that runs sidecars in the members' network namespaces.

Packets are delayed or dropped at the receiver, because packets held at the sender count against its TCP buffer and
reduce throughput. Only packets to clients are held at the sender. A partition is applied at both ends, so it stays in
effect while one member restarts and has no sidecar yet.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from drillyard.model.deployment import Deployment
from drillyard.model.links import CLIENTS, Conditions, LinkDirection, LinkStats
from drillyard.model.member import MemberContainer
from drillyard.runtimes.compose import sidecars
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.programs import packets
from drillyard.runtimes.compose.sidecars import Sidecar
from drillyard.system.waiting import run_shielded

LABEL = "drillyard.links"  # its value is the cluster name
KERNEL_FIX = "the Docker daemon needs Linux 5.12 or newer, with nf_tables and nfnetlink_queue"

Rules = dict[LinkDirection, dict[str, Any]]


def build_rules(member: str, conditions: Conditions, hosts: Mapping[str, str]) -> Rules:
    """Return the ordered packet rules for a member's sidecar, or an empty dict if no sidecar is needed."""
    rules: Rules = {}
    for peer, address in (*(host for host in hosts.items() if host[0] != member), (CLIENTS, "")):
        for chain, way in (("input", (peer, member)), ("output", (member, peer))):
            condition = conditions.get(way)
            if condition and chain == "output" and peer != CLIENTS and not condition.is_cut:
                condition = None
            rules[way] = {"chain": chain, "peer": address, "condition": condition and asdict(condition)}
    return rules if any(rule["condition"] for rule in rules.values()) else {}


@dataclass(slots=True)
class _TrafficShaperSidecar:
    """A sidecar that delays or drops one member's packets. A restarted member needs a new sidecar."""

    container: Sidecar
    rules: Rules = field(default_factory=dict)

    async def send(self) -> dict[LinkDirection, Any]:
        """Send the rules to the sidecar and return its measurements for each rule."""
        rules = self.rules
        return dict(zip(rules, await self.container.request(list(rules.values())), strict=True))


class ContainerLinkControl:
    def __init__(self, docker: Docker) -> None:
        self._docker = docker
        self._shapers: dict[str, _TrafficShaperSidecar] = {}  # keyed by `Container.run`
        self.lock = asyncio.Lock()

    async def apply(self, deployment: Deployment, conditions: Conditions, *, is_all: bool = False) -> bool:
        await run_shielded(self._apply(deployment, conditions))
        # A fault guard that crashed may have left sidecars behind.
        return bool(conditions) or not await self._docker.container_names(f"{LABEL}={deployment.name}")

    async def _apply(self, deployment: Deployment, conditions: Conditions) -> None:
        hosts = deployment.network.hosts if deployment.network else {}
        running = [
            (member.name, member.container) for member in deployment.members if member.running and member.container
        ]
        wanted = {container: rules for name, container in running if (rules := build_rules(name, conditions, hosts))}
        runs = {container.run for container in wanted}
        over = [run for run, shaper in self._shapers.items() if run not in runs or shaper.container.has_exited]
        await asyncio.gather(*[self._shapers.pop(run).container.close() for run in over])
        changes = (self._update_sidecar(deployment.name, container, rules) for container, rules in wanted.items())
        for failure in filter(None, await asyncio.gather(*changes, return_exceptions=True)):
            raise failure

    async def _update_sidecar(self, name: str, container: MemberContainer, rules: Rules) -> None:
        if container.run not in self._shapers:
            where = ("--network", f"container:{container.id}", "--label", f"{LABEL}={name}")
            options, program = (*where, *sidecars.capability_options("NET_ADMIN")), [sidecars.source_of(packets)]
            title = f"the sidecar for {container.name}"
            started = await Sidecar.start(self._docker, name, options, program, title, KERNEL_FIX)
            self._shapers[container.run] = _TrafficShaperSidecar(started)
        shaper = self._shapers[container.run]
        if shaper.rules != rules:
            shaper.rules = rules
            await shaper.send()

    async def measure(self, deployment: Deployment, ways: Collection[LinkDirection]) -> LinkStats:
        answers = await asyncio.gather(*(shaper.send() for shaper in self._shapers.values()))
        return LinkStats.aggregate(part for answer in answers for way, part in answer.items() if part and way in ways)
