"""Watch a cluster continuously, reporting its health and its incidents as they open and close.

`health.incidents` combines observations from two sources. Runtime events report immediately when a member exits or is
paused. A full health check, about once a second, detects all other problems and confirms recovery.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from types import TracebackType

from drillyard.access import ClusterAccess
from drillyard.health.checks import CheckStatus, HealthCheck, evaluate_health
from drillyard.health.incidents import IncidentEvent, OpenIncidents
from drillyard.health.report import ClusterStatus
from drillyard.health.survivability import compute_survivability
from drillyard.model.observation import Observation, Probe
from drillyard.probes.processes import process_readings
from drillyard.watch.metric_history import record
from drillyard.watch.observer import HealthObserver

EVERY_S = 1.0
PROBE_TIMEOUT_S = 1.0  # per-request timeout


@dataclass(frozen=True, slots=True)
class Health:
    """The cluster's health at one observation.

    `pd_may_fail` and `tikv_may_fail` give the number of further member failures that the cluster can tolerate. They
    are -1 if quorum is already lost, and None if unknown.
    """

    at: float
    is_ready: bool
    pd_may_fail: int | None
    tikv_may_fail: int | None
    gates: Mapping[HealthCheck, CheckStatus] = field(default_factory=dict)
    were_writes_tried: bool = True


@contextlib.asynccontextmanager
async def watch_cluster(cluster: ClusterAccess, every_s: float = EVERY_S) -> AsyncIterator[Watcher]:
    await cluster.refresh()
    async with Watcher(cluster, every_s) as watcher:
        yield watcher


class Watcher:
    """Async context manager that watches a cluster in the background. `changes` supports only one consumer."""

    def __init__(self, cluster: ClusterAccess, every_s: float = EVERY_S) -> None:
        self._cluster = cluster
        self.every_s = every_s
        self._observer = HealthObserver(cluster, patience_s=PROBE_TIMEOUT_S)
        self._changes: asyncio.Queue[IncidentEvent | Health] = asyncio.Queue()
        self._tasks: list[asyncio.Task[None]] = []
        self.open_incidents = OpenIncidents()
        self._observed: ClusterStatus | None = None
        self._reported: ClusterStatus | None = None  # the last observation, updated with later runtime events

    async def __aenter__(self) -> Watcher:
        await self._observer.__aenter__()
        self._tasks = [
            asyncio.create_task(work)
            for work in (self._follow_runtime_events(), self._observe(), record(self._cluster))
        ]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._observer.__aexit__(kind, error, traceback)

    @property
    def latest_status(self) -> ClusterStatus | None:
        """The latest cluster status, including any runtime events since the last observation began."""
        observed, reported = self._observed, self._reported
        return reported if observed and reported and reported.observation.at > observed.observation.at else observed

    async def changes(self) -> AsyncIterator[IncidentEvent | Health]:
        """Yield incident events and health updates indefinitely. Re-raises any exception from a background task."""
        while True:
            waiting = asyncio.create_task(self._changes.get())
            try:
                done, _ = await asyncio.wait([waiting, *self._tasks], return_when=asyncio.FIRST_COMPLETED)
                if waiting not in done:
                    for task in done:
                        task.result()
                    return
                yield waiting.result()
            finally:
                waiting.cancel()

    # ---- Runtime events and periodic health checks ----

    async def _follow_runtime_events(self) -> None:
        async with contextlib.aclosing(self._cluster.runtime.watch(self._cluster.name)) as events:  # type: ignore[type-var]
            async for event in events:
                if not event.is_replay:
                    await self._refresh_process_states()
        await asyncio.Event().wait()  # the event stream has ended, but returning would also end `changes`

    async def _refresh_process_states(self) -> None:
        now = self._cluster.clock.now()
        deployment = await self._cluster.refresh()
        processes = Observation(0, now, self._observer.started, process_readings(deployment, now))
        if self._observed is not None:
            others = [reading for reading in self._observed.observation.readings if reading.probe is not Probe.PROCESS]
            seen = processes.with_readings(others)
            self._reported = ClusterStatus(deployment, seen, evaluate_health(seen), self._observed.elapsed_s)
        self._update_incidents(processes)

    async def _observe(self) -> None:
        while True:
            began = self._cluster.clock.monotonic()
            status = self._observed = await self._observer.observe(to_the_end=True)
            self._changes.put_nowait(_summarise_health(status))
            self._update_incidents(status.observation)
            await asyncio.sleep(
                max(0.0, began + max(self.every_s, status.deployment.poll_s) - self._cluster.clock.monotonic())
            )

    def _update_incidents(self, observation: Observation) -> None:
        self.open_incidents, events = self.open_incidents.apply_observation(observation)
        for event in events:
            self._changes.put_nowait(event)


def _summarise_health(picture: ClusterStatus) -> Health:
    found = compute_survivability(picture.observation)
    checks = {verdict.gate: verdict.status for verdict in picture.readiness.verdicts}
    seen = picture.observation
    return Health(seen.at, picture.readiness.is_ready, found.pd.spare, found.tikv.spare, checks, seen.started.may_write)
