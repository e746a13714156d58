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

from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor
from drillyard.clients import bodies
from drillyard.clients.calls import CallFailed
from drillyard.drills.drill import Drill, PlannedFault
from drillyard.drills.outside import MemberChanges, outside_action, pd_changes
from drillyard.drills.secrecy import hiding_faults
from drillyard.drills.trial import DataCheck, FaultEffect, TrialBroken
from drillyard.errors import DrillyardError
from drillyard.faults import inject
from drillyard.faults.fault import Fault
from drillyard.faults.kinds import kind_of
from drillyard.faults.ledger import FaultEntry, UndoneBy, opened
from drillyard.flows import operate
from drillyard.flows.loading import loading
from drillyard.flows.up import up
from drillyard.inputs.records import convert
from drillyard.judge.report import Ending, state_of
from drillyard.load.control import Running
from drillyard.load.plan import LoadPlan
from drillyard.model.tape import (
    ActionEvent,
    HealthEvent,
    LoadEvent,
    PageEvent,
)
from drillyard.runtimes.contract import UpRequest
from drillyard.system.waiting import Deadline, to_its_end, until
from drillyard.watch.watcher import Health, Watcher, watching

MOST_LATE = 64  # operations that may be under way at once
MOVING_S = 30.0
FILLING_S = 300.0
LEDGER_S = 1.0  # between two checks for changes of PD


class ClusterParts:
    """One trial's. `history` is where the load keeps what clients did."""

    def __init__(self, cluster: ClusterAccess, history: Path, request: UpRequest) -> None:
        self._cluster = cluster
        self._history = history
        self._request = request
        self._executor = ActionExecutor(cluster)
        self._faults: list[int] = []
        self._planned: Sequence[PlannedFault] = ()

    @asynccontextmanager
    async def cluster(self, drill: Drill) -> AsyncIterator[None]:
        cluster, runtime, name = self._cluster, self._cluster.runtime, self._cluster.name
        self._planned = drill.faults
        with runtime.own(name):
            try:
                report = await up(cluster, self._request)
                if report.ending is not Ending.OK:
                    raise TrialBroken(f"the cluster did not become ready: {report.trouble and report.trouble.text}")
                if drill.leader:
                    await self._lead(drill.leader)
                with hiding_faults(runtime.home, name):
                    yield
            finally:
                if runtime.home.is_owned(name) and runtime.remembered(name) is not None:
                    await to_its_end(operate.down(cluster, delete_data=True))

    async def _lead(self, member: str) -> None:
        """Move all leaders to this store."""
        pd, wanted = self._cluster.pd, (await self._cluster.store_of(member)).store_id

        async def leads_all() -> bool | None:
            regions = map(bodies.region, await pd.regions(await pd.region_count() + 1))
            others = [region.region_id for region in regions if region.leader_store != wanted]
            for region in others:
                with contextlib.suppress(CallFailed):  # it is being moved
                    await pd.move_leader(region, wanted)
            return None if others else True

        if not await until(leads_all, Deadline.after(self._cluster.clock, MOVING_S), poll_s=0.2):
            raise TrialBroken(f"{member} did not become the leader within {MOVING_S:.0f} s")

    @asynccontextmanager
    async def load(self, drill: Drill) -> AsyncIterator[ClusterLoad]:
        plan = LoadPlan(drill.workload, rate=drill.rate, keys=drill.keys, threads=MOST_LATE, history=str(self._history))
        async with loading(self._cluster, plan) as load:
            try:
                await asyncio.wait_for(load.ready(), FILLING_S)
            except TimeoutError:
                raise TrialBroken(f"the load did not begin within {FILLING_S:.0f} s") from None
            yield ClusterLoad(load)

    @asynccontextmanager
    async def watch(self) -> AsyncIterator[ClusterWatch]:
        async with watching(self._cluster) as watcher:
            yield ClusterWatch(watcher)

    def executor(self) -> ActionExecutor:
        return self._executor

    def outside(self) -> Sequence[AsyncIterator[ActionEvent]]:
        return self._member_changes(), self._pd_changes()

    async def _member_changes(self) -> AsyncIterator[ActionEvent]:
        changes = MemberChanges(self._planned)
        async for event in self._cluster.runtime.watch(self._cluster.name):
            operation = changes.operation_in(event)
            if operation is not None and not self._executor.was_operating(event.member, event.at):
                yield outside_action(operation.value, {"member": event.member})

    async def _pd_changes(self) -> AsyncIterator[ActionEvent]:
        known = len(self._ledger_actions())
        while True:
            await asyncio.sleep(LEDGER_S)
            rows = self._ledger_actions()
            for change in pd_changes(rows[known:]):
                yield change
            known = len(rows)

    def _ledger_actions(self) -> Sequence[Sequence[Any]]:
        with opened(self._cluster.home) as ledger:
            return ledger.actions(self._cluster.name)

    async def inject(self, fault: PlannedFault) -> FaultEffect:
        wanted = Fault(fault.kind, fault.target, fault.options)
        try:
            injected = await inject.add(self._cluster, wanted, force=True)
        except DrillyardError as refused:
            raise TrialBroken(f"{fault.kind} {fault.target}: {refused}") from refused
        self._faults.append(injected.id)
        now = self._cluster.clock.now()
        unavailable = kind_of(fault.kind).unavailable(self._cluster, injected.fault)
        return FaultEffect(injected.effect, now - (injected.since or now), unavailable)

    def _entries(self) -> list[FaultEntry]:
        with opened(self._cluster.home) as ledger:
            return [entry for number in self._faults if (entry := ledger.fault(number)) is not None]

    async def is_handled(self) -> bool:
        return not any(entry.is_open for entry in self._entries())

    async def heal(self) -> tuple[str, ...]:
        healed = [entry.intent for entry in self._entries() if entry.by == UndoneBy.HEAL]
        removed = tuple(f"{fault.kind} {fault.target}" for fault in healed)
        await inject.heal_all(self._cluster)
        return removed

    async def state(self) -> Mapping[str, str]:
        found = {member.name: state_of(member) for member in (await self._cluster.refresh()).members}
        found["members"] = ", ".join(found)
        try:
            schedulers, config = await self._cluster.pd.schedulers(), await self._cluster.pd.config()
        except CallFailed:
            return found
        found["schedulers"] = ", ".join(sorted(one.full_name for one in schedulers))
        for section in ("schedule", "replication"):
            found |= {f"{section}.{name}": str(value) for name, value in config[section].items() if _is_plain(value)}
        return found


def _is_plain(value: object) -> bool:
    return isinstance(value, str | int | float)


class ClusterLoad:
    def __init__(self, load: Running) -> None:
        self._load = load

    async def seconds(self) -> AsyncIterator[LoadEvent]:
        async for line in self._load.follow():
            if line["kind"] == "second":
                yield convert(line, LoadEvent, "a second of the load")

    async def finish(self) -> DataCheck:
        end = await self._load.stop()
        return DataCheck(end.acknowledged, end.lost, end.wrong)


class ClusterWatch:
    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher

    async def events(self) -> AsyncIterator[HealthEvent | PageEvent]:
        async for change in self._watcher.changes():
            if isinstance(change, Health):
                yield HealthEvent(
                    is_ready=change.is_ready, pd_may_fail=change.pd_may_fail, tikv_may_fail=change.tikv_may_fail
                )
                continue
            finding = change.incident.finding
            members = (finding.member,) if finding.member else ()
            yield PageEvent(event=change.change.value, key=finding.key, text=finding.text, members=members)
