"""A deployment as faults see and touch it: the one file here that knows how runtimes and members are asked.

Rules: a site is one look, made anew for each step, because members are started again and get other processes. Only
processes that the runtime started are signalled, each by pid and identity.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpAnswer, HttpClient
from drillyard.clients.pd_elections import lacks_leader
from drillyard.faults.fault import Fault, injected_of
from drillyard.faults.ledger import FaultState, Ledger
from drillyard.model.deployment import Deployment
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Observation, Probe, Reading, Started, StoreSeen, StoresSeen, store_at
from drillyard.model.topology import Role
from drillyard.runtimes.choice import Runtimes
from drillyard.runtimes.compose.plans import ComposePlan

ANSWER_S = 2.0  # for one answer of a member
PD_API = "/pd/api/v1"


class Site:
    def __init__(self, runtimes: Runtimes, ledger: Ledger, deployment: Deployment, dial: Dial) -> None:
        self.runtimes = runtimes
        self.deployment = deployment
        self.dial = dial
        self._ledger = ledger

    @property
    def name(self) -> str:
        return self.deployment.name

    @property
    def is_adopted(self) -> bool:
        """Whether somebody else started it."""
        plan = self.runtimes.remembered(self.name)
        return isinstance(plan, ComposePlan) and plan.adopted

    def member(self, name: str) -> DeployedMember:
        """Raises NoSuchMember."""
        return self.deployment.member(name)

    def open_faults(self) -> tuple[Fault, ...]:
        """The faults that are in effect here, or will be at once."""
        entries = self._ledger.open_faults(self.name)
        return tuple(injected_of(entry).fault for entry in entries if entry.state is not FaultState.UNDOING)

    async def ask(
        self, member: DeployedMember, method: str, path: str, body: object = None, timeout_s: float = ANSWER_S
    ) -> HttpAnswer:
        """A request to the member's HTTP interface, on a connection of its own."""
        client = HttpClient(member.addresses["status" if member.role is Role.TIKV else "client"], self.dial)
        try:
            return await client.send(method, path, body, timeout_s=timeout_s)
        finally:
            client.close()

    async def ask_pd(self, method: str, path: str, body: object = None) -> HttpAnswer:
        """A request to PD's API, through the first member of PD that answers. Raises CallFailed when none does."""
        failed = CallFailed(calls.NOT_RUNNING, "no PD member runs")
        for member in self.deployment.of_role(Role.PD):
            if member.running and not member.paused:
                try:
                    answer = await self.ask(member, method, f"{PD_API}{path}", body)
                except CallFailed as failure:
                    failed = CallFailed(calls.NO_LEADER, failure.text)  # during an election PD may hold a request
                    continue
                if not lacks_leader(answer):
                    return answer
                failed = CallFailed(calls.NO_LEADER, f"{member.name} answered HTTP {answer.status}: {answer.text}")
        raise failed

    async def get_from_pd(self, path: str) -> Any:
        return as_json(await self.ask_pd("GET", path))

    async def store_of(self, member: str) -> StoreSeen:
        """PD's entry of a TiKV member's store. Raises CallFailed when there is none, or PD does not say."""
        address = self.member(member).addresses["client"]
        listed = (await self.look()).answer_once(Probe.STORES, StoresSeen)
        if listed is None:
            raise CallFailed(calls.NO_LEADER, "PD does not list its stores now")
        store = store_at(listed.stores, address)
        if store is None:
            raise CallFailed(calls.STATUS, f"PD knows no store at {address}")
        return store

    async def look(self, silent: Collection[str] = ()) -> Observation:
        """PD's view of its members, stores and regions. Members in `silent` are taken for paused."""
        from drillyard.probes import Prober  # late: the RPC library is not cheap

        now = time.time()
        readings = tuple(
            Reading(one.name, Probe.PROCESS, now, now, _process(one, silent)) for one in self.deployment.members
        )
        seen = Observation(1, now, Started(self.deployment.members), readings)
        prober = Prober(seen.started, time.time, b"", timeout_s=ANSWER_S, dial=self.dial)
        try:
            seen = seen.with_readings(await prober.pd_voices(seen))
            return seen.with_readings(await prober.stores_and_regions(seen))
        finally:
            await prober.close()


def _process(member: DeployedMember, silent: Collection[str]) -> DeployedMember:
    paused = member.paused or member.name in silent
    return replace(member, paused=paused)


@asynccontextmanager
async def visit(runtimes: Runtimes, ledger: Ledger, name: str) -> AsyncIterator[Site]:
    """The deployment as it is now. Raises NoSuchDeployment."""
    deployment = await runtimes.deployment(name)
    async with runtimes.reach(deployment) as way:
        yield Site(runtimes, ledger, deployment, way.dial)


def as_json(answer: HttpAnswer) -> Any:
    """The body of a success. Raises CallFailed for anything else."""
    if answer.status != 200:
        raise CallFailed(calls.STATUS, f"HTTP {answer.status}: {answer.text}")
    return answer.json()
