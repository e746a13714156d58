"""Stop, restart, kill or pause a member, and measure the outage that clients experience.

Probe clients write to each region, and also request timestamps if the member is a PD. They start before the operation
and run until service is stable again or the timeout expires. `health.outage` then evaluates their histories. The
operation is refused if the cluster is already unavailable, and it is never undone. The probe keys are deleted
afterwards, even after an interruption, and any keys that could not be deleted are reported.

By default the measurement ends as soon as service is stable, even if PD has not detected the failure yet: PD takes 20
s to mark a store Disconnected. Set `watch_s` to wait for PD as well.

The number of measured regions is capped, and regions that the member leads take priority. The total write rate is
capped too, so that the measurement adds little load. More regions therefore mean a longer interval between writes,
which the report states.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, RuntimeRefusal, WrongState
from drillyard.health import outage
from drillyard.health.outage import Disruption, Outage, WatchedChanges
from drillyard.health.report import MemberRow, Problem, ReportOutcome, member_rows
from drillyard.model.deployment import Deployment, Operation, format_name_option
from drillyard.model.observation import Attempt, AttemptResult, PdChange, PdChangeKind
from drillyard.model.topology import Role
from drillyard.operations.host_status import require_host_reachable
from drillyard.operations.operate import operate
from drillyard.runtimes.contract import TIMEOUT_S
from drillyard.runtimes.release_check import check_release_before_start
from drillyard.system import environment
from drillyard.system.waiting import Deadline, poll_until, run_shielded

if TYPE_CHECKING:
    from drillyard.clients.tikv import RawClient
    from drillyard.probes.outage_clients import OutageClientContext, PdWatch, RegionWriter, TimestampReader
    from drillyard.wire import metapb

MEASURABLE_OPERATIONS = (Operation.STOP, Operation.RESTART, Operation.KILL, Operation.PAUSE)
MOST_REGIONS = 64
MAX_SCANNED_REGIONS = 1024
PACE_S = 0.005  # minimum pause between a client's writes
MAX_WRITES_PER_S = 400
WARM_WRITES = 5  # consecutive successful requests that each client needs before the operation starts
WARM_S = 30.0
FINISH_S = 10.0  # timeout for the final read and for deleting each probe key
MAX_LISTED_NAMES = 5
PAST_TENSE = {
    Operation.STOP: "stopped",
    Operation.RESTART: "restarted",
    Operation.KILL: "killed",
    Operation.PAUSE: "paused",
}


@dataclass(frozen=True, slots=True)
class OutageRequest:
    """An operation whose outage is to be measured.

    After the operation, the measurement waits up to `timeout_s` for service to recover, and up to `watch_s` for PD to
    detect the failure.
    """

    deployment: str
    operation: Operation
    member: str
    timeout_s: float = TIMEOUT_S
    watch_s: float = 0.0

    def check(self) -> None:
        if self.operation not in MEASURABLE_OPERATIONS:
            fix = f"measure one of: {', '.join(MEASURABLE_OPERATIONS)}"
            raise Misuse(f"{self.operation} causes no outage to measure", fix)
        if not self.timeout_s > 0 or self.watch_s < 0:
            raise Misuse("--timeout must be above 0, and --watch must not be negative", "give a number of seconds")


@dataclass(frozen=True, slots=True)
class OutageReport:
    """The measured effect of an operation on the cluster's clients."""

    order: OutageRequest
    strike: Disruption
    row: MemberRow  # the member's state after the operation
    regions: tuple[Outage, ...]
    timestamps: Outage | None  # None unless the member is a PD
    changes: tuple[PdChange, ...]
    watched_s: float
    pace_s: float
    left_out: int  # number of regions that were not measured
    keys_left: tuple[bytes, ...]

    @property
    def outages(self) -> tuple[Outage, ...]:
        return (*self.regions, *([self.timestamps] if self.timestamps is not None else []))

    @property
    def ending(self) -> ReportOutcome:
        if any(one.lost for one in self.outages):
            return ReportOutcome.WRITES_LOST
        return ReportOutcome.OK if all(one.is_served for one in self.outages) else ReportOutcome.NOT_READY

    @property
    def trouble(self) -> Problem | None:
        if self.ending is ReportOutcome.OK:
            return None
        lost = sum(region.lost or 0 for region in self.regions)
        fallen = (self.timestamps.lost or 0) if self.timestamps is not None else 0
        away = [service_name(one) for one in self.outages if not one.is_served]
        unmet = []
        if lost:
            unmet.append(f"{lost} acknowledged {'write was' if lost == 1 else 'writes were'} lost")
        if fallen:
            unmet.append(f"{fallen} {'timestamp' if fallen == 1 else 'timestamps'} went backwards")
        if away:
            unmet.append(f"service did not stabilise within {self.order.timeout_s:g} s: {_abbreviate_names(away)}")
        next_command = f"drillyard verify{format_name_option(self.order.deployment)}"
        return Problem(self.ending, unmet[0], lacks=tuple(unmet), next_command=next_command)


async def measure(cluster: ClusterAccess, order: OutageRequest) -> OutageReport:
    """Run the operation and report the outage. Raises RuntimeRefusal if the cluster is already unavailable."""
    order.check()
    deployment = await cluster.refresh()
    require_host_reachable(cluster, deployment.member(order.member).name)
    if not deployment.is_up:
        raise WrongState(f"{order.deployment} is down", f"`drillyard up{format_name_option(order.deployment)}`")
    if order.operation is Operation.RESTART:
        check_release_before_start(deployment, order.member)
    async with AsyncExitStack() as opened:
        measurement = await _prepare_measurement(cluster, order, deployment, opened)
        try:
            await measurement.warm_up()
            await measurement.run_operation()
            await measurement.wait_until_stable()
            await run_shielded(measurement.finish())
        except BaseException as error:
            await run_shielded(measurement.finish())
            if isinstance(error, asyncio.CancelledError):
                cluster.listener.cut_short(measurement.interruption_report())
            raise
        return measurement.report()


async def _prepare_measurement(
    cluster: ClusterAccess, order: OutageRequest, deployment: Deployment, opened: AsyncExitStack
) -> _Measurement:
    """List the regions and create the probe clients."""
    # Imported lazily, so that other commands do not spend 0.25 s loading the RPC library.
    from drillyard.clients.calls import CallFailed
    from drillyard.clients.tikv import RawClient, StoreChannels
    from drillyard.probes.outage_clients import ATTEMPT_S, OutageClientContext, PdWatch, TimestampReader

    base = cluster.clock.now() - cluster.clock.monotonic()

    def now() -> float:
        """Return the wall-clock time, unaffected by any clock adjustments made during the measurement."""
        return base + cluster.clock.monotonic()

    await cluster.connect()
    pds = {member.name: member.addresses["client"] for member in deployment.members_with_role(Role.PD)}
    names = {member.addresses["client"]: member.name for member in deployment.members_with_role(Role.TIKV)}
    pd = PdWatch(pds, names, now, cluster.resolve_address)
    opened.callback(pd.close)
    stores = StoreChannels(ATTEMPT_S, cluster.resolve_address)
    opened.callback(stores.close)
    cleaner = RawClient(list(pds.values()), timeout_s=ATTEMPT_S, dial=cluster.resolve_address)
    opened.callback(cleaner.close)
    try:
        await pd.fetch_initial_state()
        found, count = await pd.regions(MAX_SCANNED_REGIONS)
    except CallFailed as failed:
        raise _unavailable_error(order, f"PD did not list the regions: {failed.text}") from failed
    found = sorted(found, key=lambda one: pd.member_of(one[1]) != order.member)[:MOST_REGIONS]
    pace_s = max(PACE_S, len(found) / MAX_WRITES_PER_S)
    stage = OutageClientContext(stores, pd.addresses, names, now, pace_s)
    regions = _create_region_writers(stage, found)
    is_pd = deployment.member(order.member).role is Role.PD
    timestamps = TimestampReader(pd, now, pace_s) if is_pd else None
    tools = _MeasurementContext(cluster, pd, cleaner, now)
    return _Measurement(tools, order, _OutageClients(tuple(regions), timestamps, pace_s, count - len(regions)))


def _create_region_writers(
    stage: OutageClientContext, found: Iterable[tuple[metapb.Region, int]]
) -> list[RegionWriter]:
    from drillyard.probes.outage_clients import RegionWriter, choose_writer_keys

    nonce, made = environment.random().randbytes(8), []
    for region, leader in found:
        keys = choose_writer_keys(region.start_key, region.end_key, nonce)
        if keys is not None:
            made.append(RegionWriter(stage, region, leader, keys))
    return made


def _unavailable_error(order: OutageRequest, why: str) -> RuntimeRefusal:
    fix = f"run `drillyard verify{format_name_option(order.deployment)}` to find the cause, or omit --measure"
    return RuntimeRefusal(
        f"{order.member} was not {PAST_TENSE[order.operation]}, because requests are already failing ({why})", fix
    )


@dataclass(frozen=True, slots=True)
class _MeasurementContext:
    cluster: ClusterAccess
    pd: PdWatch
    cleaner: RawClient
    now: Callable[[], float]


@dataclass(frozen=True, slots=True)
class _OutageClients:
    """The probe clients, the pause between their writes, and the number of unmeasured regions."""

    regions: tuple[RegionWriter, ...]
    timestamps: TimestampReader | None
    pace_s: float
    left_out: int

    @property
    def all(self) -> tuple[RegionWriter | TimestampReader, ...]:
        return (*self.regions, *([self.timestamps] if self.timestamps is not None else []))


class _Measurement:
    """A single outage measurement.

    Call the public methods in the order in which they are defined. Only `finish` may be called at any time.
    """

    def __init__(self, tools: _MeasurementContext, order: OutageRequest, clients: _OutageClients) -> None:
        self._context = tools
        self._request = order
        self._outage_clients = clients
        self._clients: list[asyncio.Task[None]] = []
        self._pd: asyncio.Task[None] | None = None
        self._requested_at: float | None = None
        self._done_at = 0.0
        self._until: float | None = None
        self._row: MemberRow | None = None
        self._keys_left: tuple[bytes, ...] = ()
        self._reported = _ReportedProgress()

    # ---- Steps ----

    async def warm_up(self) -> None:
        """Start the probe clients and wait until their requests succeed."""
        self._clients = [asyncio.create_task(client.run()) for client in self._outage_clients.all]
        self._pd = asyncio.create_task(self._context.pd.poll_forever(self._outage_clients.regions))

        async def is_warmed_up() -> bool | None:
            self._raise_task_errors()
            return not self._clients_warming_up() or None

        if not await poll_until(
            is_warmed_up, Deadline.after(self._context.cluster.clock, min(WARM_S, self._request.timeout_s))
        ):
            raise _unavailable_error(self._request, f"unavailable: {_abbreviate_names(self._clients_warming_up())}")
        self._notify(
            f"available before the operation: {_abbreviate_names(self._client_names(self._outage_clients.all))}"
        )

    async def run_operation(self) -> None:
        """Run the operation and record its start and end times."""
        order, cluster = self._request, self._context.cluster
        self._notify(f"about to {order.operation} {order.member}", order.member)
        self._requested_at = self._context.now()
        try:
            await operate(cluster, order.operation, order.member)
        finally:
            self._done_at = self._context.now()
        self._notify(f"{order.member} was {PAST_TENSE[order.operation]}", order.member)
        await cluster.refresh()

    async def wait_until_stable(self) -> None:
        """Wait until service is stable or the timeout expires.

        With `watch_s`, also wait for PD to detect the failure.
        """
        longest_s = max(self._request.timeout_s, self._request.watch_s)
        began = self._context.cluster.clock.monotonic()

        async def is_stable() -> bool | None:
            self._raise_task_errors()
            self._report_changes()
            elapsed_s = self._context.cluster.clock.monotonic() - began
            if not all(self._is_steady(client) for client in self._outage_clients.all):
                return elapsed_s >= self._request.timeout_s or None
            return elapsed_s >= self._request.watch_s or self._has_pd_noticed() or None

        await poll_until(is_stable, Deadline.after(self._context.cluster.clock, longest_s))
        self._until = self._context.now()

    async def finish(self) -> None:
        """Stop the clients, do a final read where possible, delete the probe keys and record the member's state."""
        from drillyard.probes.outage_clients import ATTEMPT_S, ROUND_S

        if self._row is not None:
            return
        served = {client for client in self._outage_clients.all if self._is_steady(client)}
        for client in self._outage_clients.all:
            client.request_stop()
        if self._clients:
            await asyncio.wait(self._clients, timeout=ATTEMPT_S + ROUND_S)
        self._until = self._until or self._context.now()
        tasks = [*self._clients, *([self._pd] if self._pd is not None else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        served |= {client for client in self._outage_clients.all if client.is_served}
        await asyncio.gather(
            *(client.final_read_back(FINISH_S) for client in self._outage_clients.all if client in served)
        )
        written = [client for client in self._outage_clients.regions if client.history]
        deletions = (
            self._delete_probe_key(one, key, FINISH_S if one in served else 0.0) for one in written for key in one.keys
        )
        left = await asyncio.gather(*deletions)
        self._keys_left = tuple(key for key in left if key is not None)
        deployment = await self._context.cluster.refresh()
        self._row = next(row for row in member_rows(deployment) if row.name == self._request.member)

    async def _delete_probe_key(self, writer: RegionWriter, key: bytes, patience_s: float) -> bytes | None:
        """Delete a probe key, retrying for up to `patience_s`. Return the key on failure, otherwise None.

        The store that last served `writer` is tried before asking PD for a route, because the member that was just
        taken down may have left PD unavailable.
        """

        async def try_delete() -> bool | None:
            return await writer.delete(key) or (await self._context.cleaner.delete(key)).is_ok or None

        clock = self._context.cluster.clock
        is_deleted = (
            await poll_until(try_delete, Deadline.after(clock, patience_s)) if patience_s else await try_delete()
        )
        return None if is_deleted else key

    # ---- Results ----

    def report(self) -> OutageReport:
        assert self._requested_at is not None
        assert self._until is not None
        assert self._row is not None
        changes = tuple(self._context.pd.changes)
        role = Role.PD if self._outage_clients.timestamps is not None else Role.TIKV
        disruption = Disruption(self._request.member, role, self._requested_at, self._done_at)
        watch = WatchedChanges(disruption, changes, self._until)
        timestamps = self._outage_clients.timestamps
        return OutageReport(
            order=self._request,
            strike=disruption,
            row=self._row,
            regions=tuple(
                outage.compute_region_outage(region.region_id, region.history, watch)
                for region in self._outage_clients.regions
            ),
            timestamps=outage.compute_timestamp_outage(timestamps.history, watch) if timestamps is not None else None,
            changes=tuple(change for change in changes if change.at > self._requested_at),
            watched_s=self._until - self._done_at,
            pace_s=self._outage_clients.pace_s,
            left_out=self._outage_clients.left_out,
            keys_left=self._keys_left,
        )

    def interruption_report(self) -> Problem:
        """Return the partial results of an interrupted measurement."""
        done = PAST_TENSE[self._request.operation]
        if self._requested_at is None:
            return Problem(
                ReportOutcome.INTERRUPTED, f"interrupted before {self._request.member} was {done}: nothing was done"
            )
        report = self.report()
        text = f"interrupted after {self._request.member} was {done}; observed for {report.watched_s:.3f} s"
        next_command = f"drillyard verify{format_name_option(self._request.deployment)}"
        return Problem(
            ReportOutcome.INTERRUPTED, text, lacks=(text, *format_outage_report(report)), next_command=next_command
        )

    # ---- Progress tracking ----

    def _clients_warming_up(self) -> list[str]:
        """Return the names of the clients that have not yet had WARM_WRITES consecutive successes."""
        return self._client_names(client for client in self._outage_clients.all if not _is_warm(client))

    def _client_names(self, clients: Iterable[RegionWriter | TimestampReader]) -> list[str]:
        ids = {id(region): f"region {region.region_id}" for region in self._outage_clients.regions}
        return [ids.get(id(client), "timestamps") for client in clients]

    def _is_steady(self, client: RegionWriter | TimestampReader) -> bool:
        return outage.is_steady(client.history, self._done_at)

    def _is_unavailable(self, client: RegionWriter | TimestampReader) -> bool:
        """True if the client is experiencing an outage, by the same definition as in the final report.

        `client.is_served` is unsuitable here, because it is also False during a slow request that later succeeds.
        """
        assert self._requested_at is not None
        failures: list[Attempt] = []
        for attempt in reversed(client.history):
            if outage.is_acknowledged(attempt):
                return any(
                    failure.began >= attempt.ended and failure.ended > self._requested_at for failure in failures
                )
            if attempt.result is not AttemptResult.OK:
                failures.append(attempt)
        return False

    def _has_pd_noticed(self) -> bool:
        assert self._requested_at is not None
        role = Role.PD if self._outage_clients.timestamps is not None else Role.TIKV
        disruption = Disruption(self._request.member, role, self._requested_at, self._done_at)
        ids = [region.region_id for region in self._outage_clients.regions] or [0]
        return all(
            outage.find_first_pd_reaction(region_id, disruption, self._context.pd.changes) is not None
            for region_id in ids
        )

    def _raise_task_errors(self) -> None:
        for task in (*self._clients, self._pd):
            if task is not None and task.done():
                task.result()

    def _report_changes(self) -> None:
        """Send progress messages for any changes in PD's view or in availability since the last call."""
        for change in self._context.pd.changes[self._reported.changes :]:
            self._notify(f"PD: {_format_pd_change(change)}")
        self._reported.changes = len(self._context.pd.changes)
        away = self._client_names(client for client in self._outage_clients.all if self._is_unavailable(client))
        if away != self._reported.away:
            self._notify(f"unavailable: {_abbreviate_names(away)}" if away else "service restored")
            self._reported.away = away

    def _notify(self, text: str, member: str = "") -> None:
        self._context.cluster.notify(text, member)


@dataclass(slots=True)
class _ReportedProgress:
    """The progress already sent to the listener, kept to avoid duplicate messages."""

    changes: int = 0
    away: list[str] = field(default_factory=list)


def _is_warm(client: RegionWriter | TimestampReader) -> bool:
    last = client.history[-WARM_WRITES:]
    return len(last) == WARM_WRITES and all(attempt.result is AttemptResult.OK for attempt in last)


# ---- Formatting ----


def service_name(one: Outage) -> str:
    return f"region {one.region_id}" if one.region_id else "timestamps"


def format_outage_report(report: OutageReport) -> tuple[str, ...]:
    """Format the report as text, with one line per region and one for timestamps."""
    disruption, order = report.strike, report.order
    took_s = disruption.done_at - disruption.asked_at
    head = f"{order.member} {PAST_TENSE[order.operation]} at {_format_time(disruption.asked_at)} (took {took_s:.3f} s)"
    head += f", then observed for {report.watched_s:.3f} s with one write every {report.pace_s * 1000:.0f} ms"
    lines = [head, *(_format_outage(one, report) for one in report.outages)]
    if report.left_out:
        total = report.left_out + len(report.regions)
        lines.append(f"not measured: {report.left_out} of {total} {'region' if total == 1 else 'regions'}")
    if report.keys_left:
        keys = ", ".join(key.hex().upper() for key in report.keys_left)
        lines.append(f"probe keys that could not be deleted (hexadecimal): {keys}")
    return tuple(lines)


def _abbreviate_names(names: Sequence[str]) -> str:
    """Join the first few names with commas, and summarise the rest as "and N more"."""
    rest = len(names) - MAX_LISTED_NAMES
    return ", ".join(names[:MAX_LISTED_NAMES]) + (f" and {rest} more" if rest > 0 else "")


def _format_outage(one: Outage, report: OutageReport) -> str:
    asked_at, thing = report.strike.asked_at, "write" if one.region_id else "timestamp"
    parts = []
    if one.gap is None:
        parts.append(f"no outage seen: longest gap {one.longest_s * 1000:.0f} ms")
    else:
        parts.append(f"last good {thing} {_format_time(one.gap.begins)} ({_format_offset(one.gap.begins, asked_at)})")
    if one.noticed is None:
        parts.append("PD reported no change")
    else:
        parts.append(f"PD noticed {_format_offset(one.noticed.at, asked_at)} ({_format_pd_detection(one.noticed)})")
    if one.moved is not None:
        parts.append(f"leader moved {one.moved.before} → {one.moved.after} at {_format_offset(one.moved.at, asked_at)}")
    if one.gap is not None and one.gap.ends is not None:
        parts.append(f"first good {thing} {_format_offset(one.gap.ends, asked_at)}, outage {one.gap.length_s:.3f} s")
    elif one.gap is not None:
        parts.append(f"still unavailable after {report.watched_s:.3f} s")
    text = f"{service_name(one)}: {', '.join(parts)}"
    if one.further:
        together_s = sum(gap.length_s for gap in one.further)
        text += f"; other interruptions: {len(one.further)} ({together_s:.3f} s in total)"
    if not one.is_steady and (one.gap is None or one.gap.ends is not None):
        text += "; not yet stable when the measurement ended"
    lost = "unknown (could not read them back)" if one.lost is None else str(one.lost)
    return f"{text}; {'acknowledged writes lost' if one.region_id else 'timestamps that went backwards'}: {lost}"


def _format_pd_detection(change: PdChange) -> str:
    match change.word:
        case PdChangeKind.REGION_LEADER:
            return f"new leader {change.after}"
        case PdChangeKind.STORE_STATE:
            return f"store {change.after}"
        case PdChangeKind.PD_LEADER:
            return f"new PD leader {change.after}"


def _format_pd_change(change: PdChange) -> str:
    match change.word:
        case PdChangeKind.REGION_LEADER:
            return f"region {change.subject} leader changed from {change.before} to {change.after}"
        case PdChangeKind.STORE_STATE:
            return f"{change.subject} changed from {change.before} to {change.after}"
        case PdChangeKind.PD_LEADER:
            return f"the PD leader changed from {change.before} to {change.after}"


def _format_offset(at: float, asked_at: float) -> str:
    return f"{at - asked_at:+.3f} s"


def _format_time(at: float) -> str:
    """Format a Unix timestamp as local time of day, with milliseconds."""
    return datetime.fromtimestamp(at).strftime("%H:%M:%S.%f")[:-3]
