"""The data of the live page: observations, incidents, outages, loads, faults, actions and the trial of one cluster.

Rules: events of the runtime and new observations wake whoever waits for news; what other processes write (the ledger,
the lines of loads, a trial's notice) is read after each observation. Only the latest of all that is kept, and nothing
of an earlier cluster with the same name.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from drillyard.access import Scope
from drillyard.drills.trial.public_view import read_notice
from drillyard.errors import DrillyardError
from drillyard.faults import ledger
from drillyard.health.causes.cause import UNKNOWN
from drillyard.health.facts import WaitTiming
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.health.outage import ServiceGap
from drillyard.health.report import ClusterStatus, Problem, ReportOutcome, TimelineEntry
from drillyard.load.feed import Feed, folder_of
from drillyard.model.deployment import Deployment
from drillyard.operations.explain import explain
from drillyard.operators import human
from drillyard.output import console
from drillyard.runtimes.cluster_ids import first_proven_at
from drillyard.runtimes.trials import is_in_trial
from drillyard.watch.outages import OutageWatch, outages_of
from drillyard.watch.watcher import Health, Watcher, watching
from drillyard.web.state import Episode, OperatorAct, PageData, State, state_of

KEPT_S = 1800.0
MOST_ENTRIES, MOST_EPISODES, MOST_ACTS = 500, 200, 200


class Session:
    """Runs as long as `run` does. It listens to the observer, which reports what happens to members and gates."""

    def __init__(self, home: Path | None, name: str, *, may_act: bool) -> None:
        self._cluster = Scope.of(home, self).access(name)
        self._name = name
        self._known = PageData(name, console.program(), may_act=may_act)
        self._entries: deque[TimelineEntry] = deque(maxlen=MOST_ENTRIES)
        self._episodes: dict[tuple[str, float], Episode] = {}  # by the incident's key and beginning
        self._earlier: tuple[ServiceGap, ...] = ()  # before the cluster got its present members
        self._news = asyncio.Event()
        self._is_over = False
        self._had_trial = False
        self.state: State = state_of(self._known)

    # ---- for the page ----

    async def states(self) -> AsyncIterator[State]:
        """The state now, and each one after it that is seen in time, until the end: of several at once the last."""
        while not self._is_over:
            news = self._news
            yield self.state
            await news.wait()

    async def answer(self, request: str, body: dict[str, Any]) -> Any:
        """As the person who is the operator of the cluster's trial. Raises Misuse."""
        return await human.answer(self._cluster.home, request, body, self._name)

    def end(self) -> None:
        """Let everybody go who waits for news."""
        self._is_over = True
        self._wake()

    def _wake(self) -> None:
        self.state = state_of(self._known)
        self._news.set()
        self._news = asyncio.Event()

    # ---- what happens ----

    async def run(self) -> None:
        """Watch until cancelled, or until a trial has removed its cluster. Raises what else ends the watching."""
        try:
            async with self._cluster:
                await self._run(Feed(folder_of(self._cluster.home), self._name, KEPT_S))
        except DrillyardError:
            if not self._had_trial or is_in_trial(self._cluster.deployment.directory):
                raise

    async def _run(self, feed: Feed) -> None:
        while True:
            await self._watch(await self._cluster.refresh(), feed)
            for key, episode in self._episodes.items():  # those that go on are opened again
                self._episodes[key] = replace(episode, incident=replace(episode.incident, is_open=False))
            self._earlier = tuple(gap for gap in self._known.gaps if gap.ends is not None)

    async def _watch(self, deployment: Deployment, feed: Feed) -> None:
        """Until it has other members."""
        async with watching(self._cluster) as watcher, outages_of(self._cluster) as outages:
            async for change in watcher.changes():
                if isinstance(change, IncidentEvent):
                    self._note(change)
                await self._observe(watcher, outages)
                self._read_trial()
                if isinstance(change, Health):
                    self._read_others(feed)
                self._wake()
                if watcher.last is not None and _names(watcher.last.deployment) != _names(deployment):
                    return

    async def _observe(self, watcher: Watcher, outages: OutageWatch) -> None:
        picture = watcher.last
        if picture is None:
            return
        trouble = await self._trouble(picture)
        cause = trouble.cause if trouble is not None else None
        for key, episode in self._episodes.items():
            incident = watcher.open_incidents.incidents.get(key[0])
            if episode.incident.is_open and incident is not None:
                is_about_it = cause is not None and incident.finding.member in cause.members
                # The first is the root; while it is being repaired, others are found.
                self._episodes[key] = Episode(incident, episode.cause or (cause if is_about_it else None))
        gaps = (*self._earlier, *outages.seen())
        self._known = replace(
            self._known, picture=picture, trouble=trouble, gaps=gaps, episodes=tuple(self._episodes.values())
        )

    async def _trouble(self, picture: ClusterStatus) -> Problem | None:
        """As `verify` reports it, with its commands as this person types them; None when all gates are open."""
        if picture.readiness.is_ready:
            return None
        seen = picture.observation
        # Only how members are now counts: who ended before and runs again is no cause.
        now = replace(seen, started=replace(seen.started, since=seen.at))
        trouble = await explain(self._cluster, replace(picture, observation=now), WaitTiming(), ReportOutcome.NOT_READY)
        cause = trouble.cause
        if cause is not None:
            cause = None if cause.name == UNKNOWN else replace(cause, fix=console.as_called(cause.fix))
        return replace(trouble, cause=cause, next_command=console.as_called(trouble.next_command))

    def _note(self, event: IncidentEvent) -> None:
        incident = event.incident
        key = incident.key, incident.first
        before = self._episodes.get(key, Episode(incident))
        is_open = event.change is IncidentChange.OPENED
        self._episodes[key] = replace(before, incident=replace(incident, is_open=is_open))
        while len(self._episodes) > MOST_EPISODES:
            del self._episodes[next(iter(self._episodes))]

    def _read_trial(self) -> None:
        trial = read_notice(self._cluster.deployment.directory)
        self._had_trial |= trial is not None
        may_answer = trial is not None and bool(human.address_of(self._cluster.home, self._name))
        self._known = replace(self._known, trial=trial, may_answer=may_answer)

    def _read_others(self, feed: Feed) -> None:
        since = max(self._cluster.clock.now() - KEPT_S, first_proven_at(self._cluster.deployment))
        home = self._cluster.home
        self._known = replace(self._known, load=tuple(one for one in feed.seconds() if one.at >= since))
        if ledger.exists(home):
            with ledger.opened(home) as book:
                faults = book.faults_since(self._name, since) if self._known.trial is None else ()
                rows = book.actions(self._name)[-MOST_ACTS:]
            acts = (OperatorAct(at, name, json.loads(arguments), *more) for at, name, arguments, *more in rows)
            self._known = replace(
                self._known, faults=faults, acts=tuple(act for act in acts if act.outcome and act.at >= since)
            )

    # ---- the observer's listener ----

    def see(self, picture: ClusterStatus) -> None:
        pass  # the watcher has it

    def hear(self, entry: TimelineEntry) -> None:
        self._entries.append(entry)
        self._known = replace(self._known, entries=tuple(self._entries))

    def cut_short(self, trouble: Problem) -> None:
        pass  # nothing here can be


def _names(deployment: Deployment) -> list[str]:
    return [member.name for member in deployment.members]
