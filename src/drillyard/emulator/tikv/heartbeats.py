"""Sends store and region heartbeats to PD, and executes the scheduling steps in PD's responses.

A region's leader sends a heartbeat periodically, and immediately after any change that affects scheduling. For
hibernating regions, the interval is at least a minute. After a split, the store that led the original region reports
the new regions, as in TiKV. Otherwise PD would have no region for their keys until they had elected leaders.

Region heartbeats share one stream to the PD leader. When the PD leader changes, the stream is reopened and every
region is reported again. Store heartbeats are separate unary calls. A rejected scheduling step is logged only once,
however often PD repeats it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Set
from functools import lru_cache

from msgspec import Struct

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.store.commands import pack_peer
from drillyard.emulator.store.messages import RegionReport
from drillyard.emulator.store.region import Peer, Region, hash_region_id
from drillyard.emulator.store.steps import RegionStep, Split
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.pd_client import (
    CALL_TIMEOUT_S,
    GRPC_ERROR,
    RETRY_S,
    Endpoint,
    PdLeaderClient,
    header_error,
)
from drillyard.emulator.tikv.records import pack_region
from drillyard.emulator.tikv.recovery import RecoveryExchange
from drillyard.emulator.tikv.scheduling_steps import step_label, unpack_step
from drillyard.emulator.tikv.splitting import RegionSplitter
from drillyard.system import environment
from drillyard.wire import pdpb, services
from drillyard.wire.rpc import ClientStream, RpcError

RegionStream = ClientStream[pdpb.RegionHeartbeatRequest, pdpb.RegionHeartbeatResponse]


HIBERNATING_INTERVAL_S = 60.0  # minimum heartbeat interval for hibernating regions
HIBERNATING_BATCH_INTERVAL_S = 2.0  # hibernating regions are reported in batches, to wake the store and PD less often
MAX_DISK_HANG_S = 300.0  # as in TiKV, store heartbeats stop when the disk has hung for this long
UNKNOWN_STORE_RETRY_S = 1.0  # retry delay when PD does not know this store's ID
MIN_SLOT_S, USUAL_SLOT_S = 0.5, 1.0  # the region heartbeats of one time slot are sent together
REPORTS_PER_YIELD = 10
MAX_SLOTS = 60  # each interval's region heartbeats are spread over at most this many time slots


class HeartbeatIntervals(Struct, frozen=True):
    store_s: float = 10.0
    region_s: float = 60.0


class TrafficCounters(Struct):
    """The store's read and write counters since the last store heartbeat."""

    bytes_read: int = 0
    keys_read: int = 0
    bytes_written: int = 0
    keys_written: int = 0

    def take_and_reset(self) -> TrafficCounters:
        taken = TrafficCounters(self.bytes_read, self.keys_read, self.bytes_written, self.keys_written)
        self.bytes_read = self.keys_read = self.bytes_written = self.keys_written = 0
        return taken


class HeartbeatSender:
    def __init__(
        self, pd: PdLeaderClient, engine: Engine, splitting: RegionSplitter, periods: HeartbeatIntervals, log: Logger
    ) -> None:
        self.traffic = TrafficCounters()
        self.on_step: Callable[[str], None] = lambda kind: None
        self.on_region: Callable[[int], None] = lambda region_id: None  # called after each region heartbeat
        self.slow_score: Callable[[], int] = lambda: 1
        self._pd = pd
        self._engine = engine
        self.periods = periods
        self._log = log
        self._due: set[int] = set()
        self._newly_split: set[int] = set()  # newly split regions, which may have no leader yet
        self._something_due = asyncio.Event()
        self._reported_at: dict[int, int] = {}
        self._rejected_steps: dict[int, tuple[RegionStep, str]] = {}
        self._started_at = int(environment.now())
        self._splitting = splitting
        engine.on_reports_due = self.report_soon
        splitting.on_led_split = self._report_split_regions

    # ---- store heartbeats ----

    async def report_store_forever(self) -> None:
        since = int(environment.now())
        recovery = RecoveryExchange(self._engine.store.recovery, self._log)
        while True:
            if self._engine.storage.sync_elapsed_s > MAX_DISK_HANG_S:
                await asyncio.sleep(self.periods.store_s)
                continue
            now = int(environment.now())
            request, since = self._build_store_heartbeat(since, now), now
            if (report := recovery.take_report()) is not None:
                request.store_report.CopyFrom(report)
            try:
                async with asyncio.timeout(max(self.periods.store_s, CALL_TIMEOUT_S + 1)):
                    answer = await self._pd.call(services.PD.StoreHeartbeat, request, self._log_failure)
            except TimeoutError:
                self._log_failure("DEADLINE_EXCEEDED: no PD leader responded")
                continue
            if (error := header_error(answer)) is not None:
                self._log_failure(error.message)
            recovery.handle_response(answer)
            if recovery.may_have_ended:
                self.report_soon(self._led_region_ids())
            await recovery.wait_for_next_heartbeat(self.periods.store_s)

    def _log_failure(self, error: RpcError | str) -> None:
        self._log.error("store heartbeat failed", err=error)

    def _build_store_heartbeat(self, since: int, now: int) -> pdpb.StoreHeartbeatRequest:
        storage, traffic = self._engine.storage, self.traffic.take_and_reset()
        sending, receiving, installing = self._engine.snapshot_counts()
        stats = pdpb.StoreStats(
            store_id=self._engine.identity.store_id,
            capacity=storage.capacity,
            available=storage.available_bytes,
            used_size=storage.measured_usage.used_bytes,
            region_count=len([replica for replica in self._engine.store.replicas.values() if replica.region.peers]),
            sending_snap_count=sending,
            receiving_snap_count=receiving,
            applying_snap_count=installing,
            start_time=self._started_at,
            bytes_written=traffic.bytes_written,
            keys_written=traffic.keys_written,
            bytes_read=traffic.bytes_read,
            keys_read=traffic.keys_read,
            interval=pdpb.TimeInterval(start_timestamp=since, end_timestamp=now),
            slow_score=self.slow_score(),
        )
        return pdpb.StoreHeartbeatRequest(header=pdpb.RequestHeader(), stats=stats)

    # ---- region heartbeats ----

    def report_soon(self, regions: Set[int]) -> None:
        if regions:
            self._due |= regions
            self._something_due.set()

    def _report_split_regions(self, regions: set[int]) -> None:
        self._newly_split |= regions
        self.report_soon(regions)

    async def report_regions_forever(self) -> None:
        while True:
            await self._pd.connect()
            leader = self._pd.leader
            if leader is None:
                continue
            self._pd.leader_changed.clear()
            with contextlib.suppress(RpcError):
                await self._serve_stream(leader)
            await asyncio.sleep(RETRY_S)

    async def _serve_stream(self, leader: Endpoint) -> None:
        """Run the region heartbeat stream until it ends or the PD leader changes."""
        self.report_soon(self._led_region_ids())
        async with self._pd.channel(leader).open(services.PD.RegionHeartbeat) as stream:
            parts = [
                asyncio.create_task(self._send_reports(stream)),
                asyncio.create_task(self._report_active_regions()),
                asyncio.create_task(self._report_hibernating_regions()),
                asyncio.create_task(self._receive_steps(stream)),
                asyncio.create_task(self._pd.leader_changed.wait()),
            ]
            try:
                await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
                if not parts[-1].done():
                    self._pd.invalidate_leader(leader)
            finally:
                for part in parts:
                    part.cancel()
                outcomes = await asyncio.gather(*parts, return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, RpcError):
                self._log.error("failed to send heartbeat", err_code=GRPC_ERROR, err=outcome)
                if "invalid store ID" in outcome.message:
                    await asyncio.sleep(UNKNOWN_STORE_RETRY_S)
            elif isinstance(outcome, Exception):
                raise outcome

    def _led_region_ids(self) -> set[int]:
        return {region_id for region_id, replica in self._engine.store.replicas.items() if replica.is_leader}

    async def _report_active_regions(self) -> None:
        """Schedule one heartbeat per interval for each active region, spread across the interval."""
        moment = 0
        while True:
            steps = max(1, min(MAX_SLOTS, int(self.periods.region_s / USUAL_SLOT_S)))
            await asyncio.sleep(max(MIN_SLOT_S, self.periods.region_s / steps))
            moment += 1
            store = self._engine.store
            led = filter(store.is_leader_of, store.awake_region_ids)
            self.report_soon({each for each in led if (hash_region_id(each) - moment) % steps == 0})

    async def _report_hibernating_regions(self) -> None:
        """Schedule infrequent heartbeats for hibernating regions, round-robin in the order they were added."""
        moment = 0
        while True:
            await asyncio.sleep(HIBERNATING_BATCH_INTERVAL_S)
            moment += 1
            steps = round(max(HIBERNATING_INTERVAL_S, self.periods.region_s) / HIBERNATING_BATCH_INTERVAL_S)
            turn = list(self._engine.store.replicas)[moment % steps :: steps]
            self.report_soon(set(turn) - self._engine.store.awake_region_ids)

    async def _send_reports(self, stream: RegionStream) -> None:
        while True:
            await self._something_due.wait()
            self._something_due.clear()
            due, self._due = self._due, set()
            new, self._newly_split = self._newly_split, set()
            sent = 0
            for region_id in due:
                report = self._engine.store.build_region_report(region_id, may_be_candidate=region_id in new)
                if report is not None:
                    await stream.send(self._build_region_heartbeat(report))
                    self.on_region(region_id)
                    sent += 1
                    if sent % REPORTS_PER_YIELD == 0:
                        await asyncio.sleep(0)  # let other tasks run during a large batch

    def _build_region_heartbeat(self, report: RegionReport) -> pdpb.RegionHeartbeatRequest:
        now = int(environment.now())
        since = self._reported_at.get(report.region.id, now)
        self._reported_at[report.region.id] = now
        request = pdpb.RegionHeartbeatRequest(
            term=report.term,
            bytes_written=report.written_bytes,
            keys_written=report.written_keys,
            approximate_size=max(report.size, self._engine.nominal.region_bytes),
            approximate_keys=report.keys,
        )
        request.MergeFromString(_encode_region_identity(self._pd.cluster_id, report.region, report.leader))
        interval = request.interval
        interval.start_timestamp, interval.end_timestamp = since, now
        for peer, seconds in report.down:
            request.down_peers.add(peer=pack_peer(peer), down_seconds=seconds)
        for peer in report.pending:
            request.pending_peers.append(pack_peer(peer))
        return request

    # ---- scheduling steps ----

    async def _receive_steps(self, stream: RegionStream) -> None:
        async for answer in stream:
            error = header_error(answer)
            if error is not None:
                self._log.warn("region heartbeat refused", region_id=answer.region_id, err=error.message)
            step = unpack_step(answer)
            if step is not None:
                self._execute_step(step)

    def _execute_step(self, step: RegionStep) -> None:
        self.on_step(step_label(step))
        reason = self._engine.apply_scheduling_step(step)
        if not reason and isinstance(step.action, Split):
            self._splitting.start_split(step)
            return
        if not reason:
            self._rejected_steps.pop(step.region_id, None)
            self._log.info(f"try to {step_label(step)}", region_id=step.region_id, step=step.action)
            return
        if self._rejected_steps.get(step.region_id) != (step, reason):
            self._rejected_steps[step.region_id] = (step, reason)
            self._log.info("rejecting a PD scheduling step", region_id=step.region_id, step=step.action, reason=reason)


@lru_cache(maxsize=1024)
def _encode_region_identity(cluster_id: int, region: Region, leader: Peer) -> bytes:
    """Serialise the fields of a region heartbeat that rarely change."""
    header = pdpb.RequestHeader(cluster_id=cluster_id)
    return pdpb.RegionHeartbeatRequest(
        header=header, region=pack_region(region), leader=pack_peer(leader)
    ).SerializeToString()
