"""Probe a cluster and evaluate its health checks, producing one `ClusterStatus` per cycle.

Each cycle runs the probes in the order of the health checks. While Drillyard waits for a cluster to become healthy, a
cycle stops at the first check that does not pass. This avoids sending requests that a starting cluster cannot serve
yet. The data path probe writes keys, so it runs last, together with the link and replica probes.

A runtime event cancels the current cycle and starts a new one, so a member's exit is noticed immediately. Member
events and changes in check status are recorded in the timeline.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import replace
from types import TracebackType

from drillyard.access import ClusterAccess
from drillyard.health.checks import CheckStatus, HealthCheck, evaluate_check, evaluate_health
from drillyard.health.facts import WaitTiming
from drillyard.health.report import (
    ClusterStatus,
    EventKind,
    TimelineEntry,
    agreed_cluster_id,
    format_pid_suffix,
    started_entry,
    timeline_entry_for_exit,
)
from drillyard.health.survivability import compute_survivability
from drillyard.model.deployment import Deployment, MemberEvent, RuntimeEventKind
from drillyard.model.observation import (
    Observation,
    ObservedDataPath,
    ObservedDiskSpace,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    Reading,
    SelfReportedHealth,
)
from drillyard.model.topology import DEFAULT_REPLICAS, Role
from drillyard.probes.prober import Prober
from drillyard.probes.processes import build_expected_state, process_readings, with_write_mode
from drillyard.runtimes.cluster_ids import record_cluster_id
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.system import environment
from drillyard.system.cpu_waits import CpuWaitSampler
from drillyard.system.waiting import POLL_S, Clock, Deadline, WakeSignal, poll_until

PROBE_TIMEOUT_S = 1.0  # per-request timeout while waiting; short, so that a hung member does not stall the cycle
SINGLE_CHECK_PATIENCE_S = 2.0  # per-request timeout for a one-off check
STALE_AFTER_TIMEOUTS = 4  # a cluster status is stale once it is older than this many request timeouts
BEAT_S = 0.5
SETTLE_S = 3.0

Stage = Callable[[Observation], Awaitable[tuple[Reading, ...]]]


class HealthObserver:
    """Runs health checks on a cluster. Use it as an async context manager, which subscribes to runtime events."""

    def __init__(self, cluster: ClusterAccess, *, since: float | None = None, patience_s: float) -> None:
        """Create an observer for the members found by the last `cluster.refresh()`."""
        self._cluster = cluster
        self._deployment = deployment = cluster.deployment
        self.started = build_expected_state(deployment, cluster.cluster_id or None, since)
        self._patience_s = patience_s
        self._prober: Prober
        self._ignored: dict[str, float] = {}
        self._began = cluster.clock.now() if since is None else since
        self._wake = WakeSignal()
        self._cycles = 0
        self._tasks: list[asyncio.Task[None]] = []
        self._timer = WaitTimer(cluster.clock)
        self._cpu_waits = CpuWaitSampler(cluster.clock, deployment.members)
        self.timeline: list[TimelineEntry] = []
        self.opened: dict[HealthCheck, float] = {}
        self.last: ClusterStatus | None = None

    async def __aenter__(self) -> HealthObserver:
        for member in self._deployment.members:
            if member.running and not member.pending and (member.started_at or 0.0) >= self._began:
                self._add_timeline_entry(started_entry(member.name, member.started_at or 0.0, member.pid))
        self._route = await self._cluster.connect()
        if words := self._route.words:
            self.record_event(f"connecting to the members {words}")
        self._prober = self._new_prober()
        self._tasks = [
            asyncio.create_task(self._follow_runtime_events()),
            asyncio.create_task(self._timer.detect_suspension()),
        ]
        return self

    def _new_prober(self) -> Prober:
        now, nonce = self._cluster.clock.now, environment.random().randbytes(8)
        return Prober(
            self.started,
            now,
            nonce,
            timeout_s=self._patience_s,
            dial=self._cluster.resolve_address,
            network_version=self._route.intact_network_version,
            # In a trial, a removal is unfinished work.
            follows_removals=lambda: not is_in_trial(self._cluster.deployment.directory),
        )

    async def _refresh_prober(self, deployment: Deployment) -> None:
        """Recreate the prober if the members, their addresses or the write permission have changed."""
        now, known = (
            [(member.name, member.addresses) for member in members]
            for members in (deployment.members, self.started.members)
        )
        wanted = with_write_mode(self.started, deployment)
        if now != known or wanted != self.started:
            await self._cluster.connect()
            self.started = replace(wanted, members=deployment.members)
            before, self._prober = self._prober, self._new_prober()
            await before.close()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._prober.close()

    async def observe(self, *, to_the_end: bool) -> ClusterStatus:
        """Run one probe cycle. With `to_the_end`, run every probe even if an earlier check fails.

        On a large cluster, this first waits if the earlier cycles were expensive for PD.
        """
        await self._prober.wait_for_budget()
        return await self._run_cycle(to_the_end=to_the_end)

    async def _run_cycle(self, *, to_the_end: bool) -> ClusterStatus:
        self._cycles += 1
        deployment = await self._cluster.refresh()
        await self._refresh_prober(deployment)
        now = self._cluster.clock.now()
        seen = Observation(self._cycles, now, self.started, process_readings(deployment, now, self._ignored))
        for check, ask in self._probe_stages(to_the_end=to_the_end):
            seen = seen.with_readings(await ask(seen))
            if not to_the_end and evaluate_check(check, seen).status is not CheckStatus.HOLDS:
                break
        status = ClusterStatus(deployment, seen, evaluate_health(seen), self._cluster.clock.now() - self._began)
        self._record_status(status)
        return status

    async def observe_until(
        self, is_over: Callable[[ClusterStatus], bool], timeout_s: float
    ) -> tuple[ClusterStatus, bool]:
        """Probe the cluster repeatedly until it is healthy or `is_over` returns True.

        Return the last status, and a flag that is False on timeout. A single slow response can leave a healthy
        cluster's failure tolerance unknown. In that case, probing continues for up to `SETTLE_S` more seconds.
        """
        settled: Deadline | None = None

        async def check() -> ClusterStatus | None:
            nonlocal settled
            status = await self.observe(to_the_end=False)
            if not status.readiness.is_ready:
                return status if is_over(status) else None
            settled = settled or Deadline.after(self._cluster.clock, SETTLE_S)
            margins = compute_survivability(status.observation)
            return status if None not in (margins.pd.may_fail, margins.tikv.may_fail) or not settled.left_s else None

        poll_s = max(POLL_S, self._deployment.poll_s)
        found = await poll_until(check, Deadline.after(self._cluster.clock, timeout_s), wake=self._wake, poll_s=poll_s)
        if found is not None:
            return await self._with_regions(found), True
        last = self.last
        if last is None or self._cluster.clock.now() - last.observation.at > STALE_AFTER_TIMEOUTS * self._patience_s:
            last = await self._run_cycle(to_the_end=False)  # never report a stale status
        seen = last.observation
        if (
            seen.cluster_reading(Probe.DATA_PATH) is None
        ):  # a partition or a full disk may explain why an earlier check failed
            seen = seen.with_readings(await self._prober.probe_links_and_space(seen))
        return await self._with_regions(replace(last, observation=seen, readiness=evaluate_health(seen))), False

    async def _with_regions(self, status: ClusterStatus) -> ClusterStatus:
        """Add the regions to an incomplete cycle if they are needed to tell whether a quorum is lost."""
        seen, stores = status.observation, status.deployment.members_with_role(Role.TIKV)
        is_unclear = len(stores) > DEFAULT_REPLICAS and sum(store.is_down or store.paused for store in stores) > 1
        if (
            not is_unclear
            or seen.cluster_reading(Probe.REGIONS)
            or not seen.cluster_answer(Probe.STORES, ObservedStores)
        ):
            return status
        seen = seen.with_readings(await self._prober.probe_regions(seen))
        return replace(status, observation=seen, readiness=evaluate_health(seen))

    def ignore_exit(self, member: str, ended_at: float) -> None:
        """Do not count the member's exit at the time `ended_at` as a failure, provided that the member is running
        again.
        """
        self._ignored[member] = ended_at

    def is_exit_ignored(self, member: str) -> bool:
        return member in self._ignored

    @property
    def timing(self) -> WaitTiming:
        """The timing data collected so far while waiting for the cluster to become healthy."""
        return replace(self._timer.timing(), cpu_waits=self._cpu_waits.wait_fractions())

    def _probe_stages(self, *, to_the_end: bool) -> tuple[tuple[HealthCheck, Stage], ...]:
        return (
            (HealthCheck.PD_QUORUM, self._prober.probe_all_members if to_the_end else self._prober.probe_pd_quorum),
            (HealthCheck.TIMESTAMPS, self._prober.probe_timestamps),
            (HealthCheck.STORES_UP, self._prober.probe_stores),
            (HealthCheck.REPLICATED, self._prober.probe_region_counts),
            (HealthCheck.DATA_PATH, self._prober.probe_data_path),
        )

    # ---- Timeline ----

    def record_event(self, text: str, *, member: str = "", gate: str = "", what: EventKind = EventKind.OTHER) -> None:
        self._add_timeline_entry(TimelineEntry(self._cluster.clock.now(), text, member, gate, what))

    def _add_timeline_entry(self, entry: TimelineEntry) -> None:
        self.timeline.append(entry)
        self._cluster.listener.hear(entry)

    def _record_status(self, picture: ClusterStatus) -> None:
        before, self.last = self.last, picture
        self._timer.record_progress(picture)
        for verdict in picture.readiness.verdicts:
            check, holds = verdict.gate, verdict.status is CheckStatus.HOLDS
            held = before is not None and before.readiness.of(check).status is CheckStatus.HOLDS
            if holds and not held:
                self.opened.setdefault(check, picture.elapsed_s)
                self.record_event(
                    f"health check {check} passed: {verdict.found}", gate=check, what=EventKind.GATE_OPENED
                )
            elif held and not holds and verdict.status is CheckStatus.VIOLATED:
                self.record_event(
                    f"health check {check} failed: {verdict.text}", gate=check, what=EventKind.GATE_CLOSED
                )
        if picture.readiness.of(HealthCheck.PD_QUORUM).status is CheckStatus.HOLDS and self.started.cluster_id is None:
            record_cluster_id(self._deployment, agreed_cluster_id(picture.observation))
        self._cluster.listener.see(picture)

    async def _follow_runtime_events(self) -> None:
        """Add runtime events to the timeline and trigger a new cycle. If the event stream ends, polling continues."""
        async with contextlib.aclosing(self._cluster.runtime.watch(self._cluster.name)) as events:  # type: ignore[type-var]
            async for event in events:
                if not event.is_replay:
                    self._add_timeline_entry(timeline_entry_for(event))
                    self._wake.wake()


class WaitTimer:
    """Tracks a cluster's progress towards becoming healthy, and detects system sleep and clock changes meanwhile."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._began = self._progressed_at = self._woke = clock.monotonic()
        self._offset_s = clock.now() - clock.since_boot()
        self._slept_s = 0.0
        self._fingerprint: object = None

    async def detect_suspension(self) -> None:
        """Sleep in a loop and record the longest oversleep, which reveals a suspended machine or process."""
        while True:
            before = self._clock.since_boot()
            await asyncio.sleep(BEAT_S)
            slept_s = self._clock.since_boot() - before - BEAT_S
            if slept_s > self._slept_s:
                self._slept_s, self._woke = slept_s, self._clock.monotonic()

    def record_progress(self, picture: ClusterStatus) -> None:
        """Record that the cluster has made progress if its status differs from the previous one.

        The comparison covers process states, probe responses and replica placement.
        """
        shape = tuple(
            (reading.probe, reading.member, _progress_fingerprint(reading)) for reading in picture.observation.readings
        )
        if shape != self._fingerprint:
            self._fingerprint, self._progressed_at = shape, self._clock.monotonic()

    def timing(self) -> WaitTiming:
        now = self._clock.monotonic()
        set_s = self._clock.now() - self._clock.since_boot() - self._offset_s
        return WaitTiming(now - self._began, now - self._progressed_at, self._slept_s, now - self._woke, set_s)


def _progress_fingerprint(reading: Reading) -> object:
    """Reduce a probe result to the parts that indicate progress, dropping timestamps and error messages."""
    if isinstance(reading.answer, SelfReportedHealth):
        return reading.answer.healthy
    if isinstance(reading.answer, ObservedDataPath):
        return reading.answer.region_id, reading.answer.store, reading.answer.step
    if isinstance(reading.answer, ObservedDiskSpace):
        return reading.answer.is_full
    if isinstance(reading.answer, ObservedStores):
        return tuple(
            (store.store_id, store.state, store.leader_count, store.region_count) for store in reading.answer.stores
        )
    if reading.answer is None or isinstance(reading.answer, ObservedTimestamps):
        return reading.answer is None
    return reading.answer


def timeline_entry_for(event: MemberEvent) -> TimelineEntry:
    if event.exit is not None:
        return timeline_entry_for_exit(event.member, event.exit)
    if event.kind is RuntimeEventKind.STARTED:
        return started_entry(event.member, event.at, event.pid)
    is_stopping = event.kind is RuntimeEventKind.STOPPING
    text = "is stopping" if is_stopping else f"{event.kind.value}{format_pid_suffix(event.pid)}"
    return TimelineEntry(event.at, f"{event.member} {text}", event.member)
