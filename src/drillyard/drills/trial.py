"""One trial: a drill, run on a cluster of its own, with one operator.

The cluster is proven and loaded, the faults come at their times, the operator is paged, and everything that
happens goes to the tape. The trial ends when the operator has finished and the service has been restored for as long as
the drill wants, or when the time is over. Then the faults are undone, the load says what became of the data, and the
changes that the operator has left are listed. The grade is computed from the tape.

The parts that touch a cluster come in as `TrialParts`, so that a trial can be tried without one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import asdict, dataclass
from itertools import groupby
from operator import attrgetter
from traceback import extract_tb
from typing import Protocol

from drillyard import __version__
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.drills.drill import Drill, PlannedFault
from drillyard.drills.grading import Grade, grade
from drillyard.drills.recording import Recorder
from drillyard.judge.causes.catalogue import CAUSES
from drillyard.model.tape import (
    CLOSED,
    IN_EFFECT,
    OPENED,
    UNDONE,
    WITHOUT_EFFECT,
    ActionEvent,
    CrashEvent,
    EndEvent,
    FaultEvent,
    HealthEvent,
    LoadEvent,
    PageEvent,
    ReadyEvent,
    TapeEvent,
    TrialEvent,
    Truth,
)
from drillyard.model.topology import Topology
from drillyard.operators.session import OperatorSession
from drillyard.operators.table import Operator

TICK_S = 0.2
SERVED_S = 2.0  # before clients believe that it is over
ENDING_S = 60.0  # for an operator that was cancelled to end, and for the actions that it has begun
TICKET = "ticket"  # the key of the incident that clients report


@dataclass(frozen=True, slots=True)
class DataCheck:
    """The data check of the load at the end."""

    acknowledged: int
    lost: int
    wrong: int


@dataclass(frozen=True, slots=True)
class FaultEffect:
    """The measured effect of a fault (empty: none), and which members take no part in quorums while it lasts. `ago_s`:
    since when it has been in effect."""

    text: str
    ago_s: float = 0.0
    unavailable: tuple[str, ...] = ()


class TrialLoad(Protocol):
    def seconds(self) -> AsyncIterator[LoadEvent]: ...

    async def finish(self) -> DataCheck: ...


class TrialWatch(Protocol):
    def events(self) -> AsyncIterator[HealthEvent | PageEvent]:
        """The health each second, and an incident when one opens or closes."""


class TrialParts(Protocol):
    """A cluster for the trial and what acts on it."""

    def cluster(self, drill: Drill) -> AbstractAsyncContextManager[None]: ...
    def load(self, drill: Drill) -> AbstractAsyncContextManager[TrialLoad]: ...
    def watch(self) -> AbstractAsyncContextManager[TrialWatch]: ...
    def executor(self) -> ActionExecutor: ...

    def outside(self) -> Sequence[AsyncIterator[ActionEvent]]:
        """Changes that do not go through the session."""

    async def inject(self, fault: PlannedFault) -> FaultEffect: ...

    async def heal(self) -> tuple[str, ...]:
        """Undoes the faults. Those that somebody has removed through the ledger before."""

    async def is_handled(self) -> bool:
        """Whether nothing is left of the faults."""

    async def state(self) -> Mapping[str, str]:
        """The settings that an operator can leave changed, as they are now. Unknown ones are left out."""


@dataclass(frozen=True, slots=True)
class TrialPlan:
    drill: Drill
    operator: Operator
    seed: int


async def run(parts: TrialParts, plan: TrialPlan, recorder: Recorder, clock: Callable[[], float]) -> Grade:
    """Times on the tape are seconds since the cluster was ready."""
    trial = _Trial(parts, plan, recorder, clock)
    drill = plan.drill
    first = TrialEvent(
        version=__version__,
        drill=drill.name,
        title=drill.title,
        seed=plan.seed,
        operator=plan.operator.name,
        separation=plan.operator.separation,
        truth=Truth(drill.causes, drill.members),
        limits=drill.limits,
    )
    recorder.add(0.0, first)
    await trial.run()
    return grade(recorder.events)


class _Trial:
    def __init__(self, parts: TrialParts, plan: TrialPlan, recorder: Recorder, clock: Callable[[], float]) -> None:
        self._parts = parts
        self._plan = plan
        self._recorder = recorder
        self._clock = clock
        self._began = 0.0
        self._good_since: float | None = None
        self._is_ready = self._is_served = False
        self._early: dict[str, PageEvent] | None = {}  # open incidents, until faults begin

    def _now(self) -> float:
        return self._clock() - self._began

    def _note(self, event: TapeEvent) -> None:
        self._recorder.add(self._now(), event)

    async def run(self) -> None:
        self._began = self._clock()
        try:
            await self._run()
        except TrialBroken as error:  # before there was a cluster under load
            self._note(EndEvent(broken=str(error)))

    async def _run(self) -> None:
        drill = self._plan.drill
        async with self._parts.cluster(drill), self._parts.load(drill) as load, self._parts.watch() as watch:
            self._began = self._clock()
            self._note(ReadyEvent(rate=drill.rate, keys=drill.keys))
            before = await self._parts.state()
            executor = self._parts.executor()
            executor.policy = Policy.ALL
            members = [member.name for member in Topology.of(drill.pd, drill.tikv).members]
            session = OperatorSession(executor, CAUSES, members=members, on_record=self._note)
            operating = asyncio.create_task(self._operate(session))
            tasks = [
                operating,
                asyncio.create_task(self._follow_load(load)),
                asyncio.create_task(self._follow_watch(watch, session)),
                *(asyncio.create_task(self._follow_changes(changes)) for changes in self._parts.outside()),
            ]
            broken = ""
            try:
                await self._wait_until_good()
                await self._inject(drill.faults, session)
                if drill.ticket:
                    tasks.append(asyncio.create_task(self._complain(session)))
                await self._wait_for_the_end(lambda: session.is_claimed.is_set() or operating.done())
            except TrialBroken as error:
                broken = str(error)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.wait([asyncio.gather(*tasks, return_exceptions=True)], timeout=ENDING_S)
                await executor.finish(ENDING_S)
                left = _changed(before, await self._parts.state())
                for removed in await self._parts.heal():
                    self._note(FaultEvent(state=UNDONE, fault=removed, by="operator"))
                self._note(FaultEvent(state=UNDONE, by="drill"))
            data = await load.finish()
            self._note(EndEvent(broken=broken, left_behind=tuple(left), **asdict(data)))

    # ---- what is recorded ----

    async def _follow_load(self, load: TrialLoad) -> None:
        async for second in load.seconds():
            self._note(second)
            self._is_served = second.is_served
            self._judge()

    async def _follow_watch(self, watch: TrialWatch, session: OperatorSession) -> None:
        async for event in watch.events():
            self._note(event)
            if isinstance(event, PageEvent):
                await self._call(session, event)
            else:
                self._is_ready = event.is_ready
                self._judge()

    async def _follow_changes(self, changes: AsyncIterator[ActionEvent]) -> None:
        async for action in changes:
            self._note(action)

    async def _call(self, session: OperatorSession, incident: PageEvent) -> None:
        """The operator is called for what the faults cause. On a busy machine something may be slow before them, and
        whoever had declared that to be over would be gone."""
        if self._early is None:
            await session.notify(incident.event, incident.key, incident.text, incident.members)
        elif incident.event == OPENED:
            self._early[incident.key] = incident
        else:
            self._early.pop(incident.key, None)

    async def _begin_calls(self, session: OperatorSession) -> None:
        early, self._early = self._early or {}, None
        for incident in early.values():
            await self._call(session, incident)

    async def _complain(self, session: OperatorSession) -> None:
        """Clients open a ticket, and close it when the fault is gone and they have been served for a while."""
        await self._send_ticket(session, OPENED)
        while self._good_for_s() < SERVED_S or not await self._parts.is_handled():  # noqa: ASYNC110 (no event exists)
            await asyncio.sleep(TICK_S)
        await self._send_ticket(session, CLOSED)

    async def _send_ticket(self, session: OperatorSession, event: str) -> None:
        text = self._plan.drill.ticket
        self._note(PageEvent(event=event, key=TICKET, text=text))
        await session.notify(event, TICKET, text)

    def _judge(self) -> None:
        is_good = self._is_ready and self._is_served
        self._good_since = (self._good_since or self._now()) if is_good else None

    def _good_for_s(self) -> float:
        return self._now() - self._good_since if self._good_since is not None else 0.0

    async def _operate(self, session: OperatorSession) -> None:
        try:
            await self._plan.operator.operate(session)
        except asyncio.CancelledError:
            pass
        except Exception as error:  # whatever it is, the operator is graded by what it did
            place = extract_tb(error.__traceback__)[-1]
            where = f"{place.filename}, line {place.lineno}"
            self._note(CrashEvent(error=f"{type(error).__name__}: {error} ({where})"))

    # ---- the course of the trial ----

    async def _wait_until_good(self) -> None:
        patience_s = 60.0
        while self._good_since is None:
            if self._now() > patience_s:
                raise TrialBroken(f"the cluster was not healthy under load within {patience_s:.0f} s")
            await asyncio.sleep(TICK_S)

    async def _inject(self, faults: Sequence[PlannedFault], session: OperatorSession) -> None:
        began = self._now()
        for at_s, together in groupby(sorted(faults, key=attrgetter("at_s")), attrgetter("at_s")):
            await asyncio.sleep(max(0.0, began + at_s - self._now()))
            # What a fault causes can happen before its effect is measured. An operator who reads along must not wait.
            with nullcontext() if self._plan.operator.is_told else self._recorder.hold():
                injecting = asyncio.gather(*map(self._inject_one, together), return_exceptions=True)
                await self._begin_calls(session)
                done = await injecting
            self._good_since = None
            for error in filter(None, done):
                raise error

    async def _inject_one(self, fault: PlannedFault) -> None:
        effect = await self._parts.inject(fault)
        state = IN_EFFECT if effect.text else WITHOUT_EFFECT
        event = FaultEvent(
            state=state, fault=fault.kind, target=fault.target, effect=effect.text, silences=effect.unavailable
        )
        self._recorder.add(self._now() - effect.ago_s, event)

    async def _wait_for_the_end(self, has_finished: Callable[[], bool]) -> None:
        limits, until = self._plan.drill.limits, self._now() + self._plan.drill.gives_up_s
        while self._now() < until:
            if self._good_for_s() > limits.stays_s and has_finished():
                return
            await asyncio.sleep(TICK_S)


def _changed(before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    known = [(name, before[name], value) for name, value in after.items() if name in before]
    return [f"{name} is {value}, not {was}" for name, was, value in known if value != was]


class TrialBroken(Exception):
    """The trial says nothing about its operator."""
