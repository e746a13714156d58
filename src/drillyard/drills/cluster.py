"""The parts of a trial on a real cluster, which is made for the trial and removed after it.

Rules: the cluster belongs to this process, so one that is left behind by a killed drill is taken down by the next
command. Faults go through the ledger, and are undone whoever is killed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from drillyard.access import Scope
from drillyard.drills.drill import Drill, PlannedFault
from drillyard.drills.outside import MemberChanges, action_fields, pd_changes
from drillyard.drills.secrecy import hiding_faults
from drillyard.drills.tape import Kind
from drillyard.drills.trial import Data, FaultEffect, TrialBroken
from drillyard.errors import DrillyardError
from drillyard.faults import inject
from drillyard.faults.fault import Fault
from drillyard.faults.kinds import kind_of
from drillyard.faults.ledger import By, FaultEntry, opened
from drillyard.faults.site import visit
from drillyard.flows import operate
from drillyard.flows.loading import loading
from drillyard.flows.up import UpRequest, up
from drillyard.judge.report import Ending
from drillyard.load.control import Running
from drillyard.load.plan import LoadPlan
from drillyard.model.topology import Topology
from drillyard.operators.actions import Failed
from drillyard.operators.cluster import ClusterHands, hands_on
from drillyard.operators.door import Door
from drillyard.system.waiting import Deadline, to_its_end, until
from drillyard.watch.watcher import Health, Watcher, watching

MOST_LATE = 64  # operations that may be under way at once
MOVING_S = 30.0
FILLING_S = 300.0
LEDGER_S = 1.0  # between two looks for changes of PD


class ClusterParts:
    """One trial's. `history` is where the load keeps what clients did."""

    def __init__(self, scope: Scope, name: str, history: Path, runtime: str | None = None) -> None:
        self._scope = scope
        self.name = name
        self._history = history
        self._runtime = runtime
        self._hands: ClusterHands
        self._faults: list[int] = []
        self._planned: Sequence[PlannedFault] = ()

    @asynccontextmanager
    async def cluster(self, drill: Drill) -> AsyncIterator[None]:
        scope, name = self._scope, self.name
        request = UpRequest(name, Topology.of(drill.pd, drill.tikv), runtime=self._runtime)
        self._planned = drill.faults
        with scope.runtime.own(name):
            try:
                report = await up(scope, request)
                if report.ending is not Ending.OK:
                    raise TrialBroken(f"the cluster did not become ready: {report.trouble and report.trouble.text}")
                async with hands_on(scope, name) as self._hands:
                    if drill.leader:
                        await self._lead(drill.leader)
                    with hiding_faults(scope.runtime.home, name):
                        yield
            finally:
                if scope.runtime.home.is_owned(name) and scope.runtime.remembered(name) is not None:
                    await to_its_end(operate.down(scope, name, delete_data=True))

    async def _lead(self, member: str) -> None:
        """Move all leaders to this store."""
        wanted = next(one.store_id for one in (await self._hands.view()).members if one.name == member)

        async def leads_all() -> bool | None:
            regions = (await self._hands.pd("GET", "/regions"))["regions"]
            others = [region["id"] for region in regions if region["leader"].get("store_id") != wanted]
            for region in others:
                order = {"name": "transfer-leader", "region_id": region, "to_store_id": wanted}
                with contextlib.suppress(Failed):  # it is being moved
                    await self._hands.pd("POST", "/operators", order)
            return None if others else True

        if not await until(leads_all, Deadline.after(self._scope.clock, MOVING_S), poll_s=0.2):
            raise TrialBroken(f"{member} did not become the leader within {MOVING_S:.0f} s")

    @asynccontextmanager
    async def load(self, drill: Drill) -> AsyncIterator[ClusterLoad]:
        plan = LoadPlan(drill.workload, rate=drill.rate, keys=drill.keys, threads=MOST_LATE, history=str(self._history))
        async with loading(self._scope, self.name, plan) as load:
            try:
                await asyncio.wait_for(load.ready(), FILLING_S)
            except TimeoutError:
                raise TrialBroken(f"the load did not begin within {FILLING_S:.0f} s") from None
            yield ClusterLoad(load)

    @asynccontextmanager
    async def watch(self) -> AsyncIterator[ClusterWatch]:
        async with watching(self._scope, self.name) as watcher:
            yield ClusterWatch(watcher)

    def door(self) -> Door:
        return Door(self._hands)

    def outside(self) -> Sequence[AsyncIterator[Mapping[str, Any]]]:
        return self._member_changes(), self._pd_changes()

    async def _member_changes(self) -> AsyncIterator[Mapping[str, Any]]:
        changes = MemberChanges(self._planned)
        async for event in self._scope.runtime.watch(self.name):
            operation = changes.operation_in(event)
            if operation is not None and not self._hands.was_operating(event.member, event.at):
                yield action_fields(operation.value, {"member": event.member})

    async def _pd_changes(self) -> AsyncIterator[Mapping[str, Any]]:
        known = len(self._ledger_actions())
        while True:
            await asyncio.sleep(LEDGER_S)
            rows = self._ledger_actions()
            for change in pd_changes(rows[known:]):
                yield change
            known = len(rows)

    def _ledger_actions(self) -> Sequence[Sequence[Any]]:
        with opened(self._scope.runtime.home.root) as ledger:
            return ledger.actions(self.name)

    async def inject(self, fault: PlannedFault) -> FaultEffect:
        wanted = Fault(fault.kind, fault.target, fault.options)
        try:
            injected = await inject.add(self._scope.runtime, self.name, wanted, force=True)
        except DrillyardError as refused:
            raise TrialBroken(f"{fault.kind} {fault.target}: {refused}") from refused
        self._faults.append(injected.id)
        with opened(self._scope.runtime.home.root) as ledger:
            async with visit(self._scope.runtime, ledger, self.name) as site:
                ago_s = self._scope.clock.now() - (injected.since or self._scope.clock.now())
                return FaultEffect(injected.effect, ago_s, kind_of(fault.kind).silences(site, wanted))

    def _entries(self) -> list[FaultEntry]:
        with opened(self._scope.runtime.home.root) as ledger:
            return [entry for number in self._faults if (entry := ledger.fault(number)) is not None]

    async def is_handled(self) -> bool:
        return not any(entry.is_open for entry in self._entries())

    async def heal(self) -> tuple[str, ...]:
        healed = [entry.intent for entry in self._entries() if entry.by == By.HEAL]
        removed = tuple(f"{fault.kind} {fault.target}" for fault in healed)
        await inject.heal_all(self._scope.runtime, self.name)
        return removed

    async def state(self) -> Mapping[str, str]:
        found = {member.name: member.state for member in (await self._hands.view()).members}
        try:
            schedulers = await self._hands.pd("GET", "/schedulers")
            config = await self._hands.pd("GET", "/config")
        except Failed:
            return found
        found["schedulers"] = ", ".join(sorted(schedulers))
        for section in ("schedule", "replication"):
            found |= {f"{section}.{name}": str(value) for name, value in config[section].items() if _is_plain(value)}
        return found


def _is_plain(value: object) -> bool:
    return isinstance(value, str | int | float)


class ClusterLoad:
    def __init__(self, load: Running) -> None:
        self._load = load

    async def seconds(self) -> AsyncIterator[Mapping[str, Any]]:
        async for line in self._load.follow():
            if line["kind"] == "second":
                yield {name: value for name, value in line.items() if name not in ("kind", "at")}

    async def finish(self) -> Data:
        end = await self._load.stop()
        return Data(end.acknowledged, end.lost, end.wrong)


class ClusterWatch:
    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher

    async def events(self) -> AsyncIterator[tuple[Kind, Mapping[str, Any]]]:
        async for change in self._watcher.changes():
            if isinstance(change, Health):
                margins = {"pd_may_fail": change.pd_may_fail, "tikv_may_fail": change.tikv_may_fail}
                yield Kind.HEALTH, {"is_ready": change.is_ready, **margins}
                continue
            finding = change.incident.finding
            members = [finding.member] if finding.member else []
            yield (
                Kind.INCIDENT,
                {"event": change.change.value, "key": finding.key, "text": finding.text, "members": members},
            )
