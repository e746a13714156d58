"""Splits the regions that this store leads, when they grow too large or when PD or a client requests it.

A region is scanned only when its size estimate calls for a check. The scan reads a storage snapshot in batches. PD
allocates the IDs for the new regions. If PD does not respond, the split is abandoned and retried at the next check.

Each region has at most one split in progress. A client gets its response once this store has applied the split.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing
from typing import Any

from msgspec.structs import replace

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.storage import Storage
from drillyard.emulator.store import region_sizes
from drillyard.emulator.store.errors import EpochNotMatch, KeyNotInRegion, RegionError, ServerIsBusy
from drillyard.emulator.store.messages import RequestContext
from drillyard.emulator.store.region import Region, SplitIds, region_spans
from drillyard.emulator.store.split_keys import SplitChecker, SplitLimits, valid_split_keys
from drillyard.emulator.store.steps import RegionStep, Split
from drillyard.emulator.tikv.api_version import ApiVersion
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.pd_client import PdLeaderClient
from drillyard.emulator.tikv.records import data_range, pack_error, pack_region
from drillyard.wire import errorpb, keys, kvrpcpb, pdpb, services

SLICE_PAIRS = 500  # pairs to scan before letting other tasks run
SLICE_BYTES = 256 << 10
APPLY_TIMEOUT_S = 10.0
KEYSPACE_CHECK_INTERVAL_S = 1.0  # interval for checking that no region crosses a keyspace boundary
NO_SPLIT_KEY_MESSAGE = "no valid key found for split."


async def measure_region(storage: Storage, region: Region, limits: SplitLimits) -> SplitChecker:
    """Scan all of a region's column families in key order, to measure its size and find split keys."""
    return await storage.read_with_compaction(_scan_region, storage, region, limits)


async def _scan_region(storage: Storage, region: Region, limits: SplitLimits) -> SplitChecker:
    found, pause_at = SplitChecker(limits), 0
    with ExitStack() as views:
        walks = [
            views.enter_context(closing(storage.view(high, may_stop=True))).walk(low, high)
            for low, high in map(data_range, region_spans(region))
        ]
        for place, value in heapq.merge(*walks, key=lambda pair: pair[0][1:]):
            found.add_key(place[1:], len(place) - 1 + len(value))
            if found.count % SLICE_PAIRS == 0 or found.size >= pause_at:
                pause_at = found.size + SLICE_BYTES
                await asyncio.sleep(0)
    return found


class RegionSplitter:
    def __init__(self, pd: PdLeaderClient, engine: Engine, log: Logger, version: ApiVersion = ApiVersion.V1) -> None:
        self._version = version
        self.check_s: Callable[[], float] = lambda: 10.0
        self.on_measured: Callable[[int, int], None] = lambda size, count: None
        self.on_led_split: Callable[[set[int]], None] = lambda regions: None
        self._pd = pd
        self._engine = engine
        self._log = log
        self._in_progress: set[int] = set()
        # keyed by the ID of the region being split
        self._waiting: dict[int, asyncio.Future[tuple[Region, ...]]] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        engine.on_split = self._on_split_applied

    # ---- automatic splits ----

    async def watch_forever(self) -> None:
        while True:
            await asyncio.sleep(self.check_s())
            for region in region_sizes.regions_to_measure(self._engine.store.replicas):
                await self._check_size(region)

    async def _check_size(self, region: Region) -> None:
        limits = self._engine.store.settings.split
        found = await measure_region(self._engine.storage, region, limits)
        store = self._engine.store
        replica = store.replicas.get(region.id)
        if replica is None or replica.region != region:
            return  # the region changed during the scan and will be checked again
        region_sizes.record_region_size(store.replicas, region.id, found.size, found.count)
        self.on_measured(found.size, found.count)
        cuts = found.split_keys_if_oversized(region) if limits.is_exceeded(found.size, found.count) else ()
        if cuts:
            replica.growth.drift = 1  # keep checking the region until it has been split
            self.start_split(RegionStep(region.id, region.epoch, replica.me.id, Split(cuts)), pdpb.SplitReason.SIZE)

    async def split_at_keyspace_boundaries(self) -> None:
        """Keep regions split at the boundaries of API V2's default keyspace.

        In a real cluster, PD creates these splits. client-rust depends on them.
        """
        while True:
            for replica in tuple(self._engine.store.replicas.values()):
                region = replica.region
                cuts = valid_split_keys(region, [keys.encode(bound) for bound in keys.KEYSPACE_BOUNDS])
                if cuts and replica.is_leader and region.id not in self._in_progress:
                    self.start_split(RegionStep(region.id, region.epoch, replica.me.id, Split(cuts)))
            await asyncio.sleep(KEYSPACE_CHECK_INTERVAL_S)

    # ---- requested splits ----

    def start_split(self, step: RegionStep, reason: pdpb.SplitReason = pdpb.SplitReason.ADMIN) -> None:
        """Start a split in the background. If the step has no split keys, the region is split in half."""
        self._spawn_task(self._split(step, reason))

    async def on_request(self, request: kvrpcpb.SplitRegionRequest) -> kvrpcpb.SplitRegionResponse:
        """Handle a client's SplitRegion request. Its split keys are not encoded."""
        asked = [request.split_key] if request.split_key else list(request.split_keys)
        context = request.context
        epoch, peer = context.region_epoch, context.peer
        region = self._engine.store.requests.check_admin_request(
            RequestContext(context.region_id, epoch.version, peer.id, peer.store_id, context.term), epoch.conf_ver
        )
        if not isinstance(region, Region):
            return kvrpcpb.SplitRegionResponse(region_error=pack_error(region))
        places = [self._version.encode_raw_key(key) if request.is_raw_kv else keys.encode(key) for key in asked]
        if outside := [place for place in places if not region.has_key(place)]:
            return kvrpcpb.SplitRegionResponse(region_error=pack_error(KeyNotInRegion(min(outside), region)))
        cuts = valid_split_keys(region, places)
        if not cuts:
            return kvrpcpb.SplitRegionResponse(region_error=errorpb.Error(message=NO_SPLIT_KEY_MESSAGE))
        outcome = await self._split(RegionStep(region.id, region.epoch, peer.id, Split(cuts)), pdpb.SplitReason.ADMIN)
        if not isinstance(outcome, tuple):
            return kvrpcpb.SplitRegionResponse(region_error=pack_error(outcome))
        answer = kvrpcpb.SplitRegionResponse(regions=[pack_region(part) for part in outcome])
        if len(outcome) == 2:
            answer.left.CopyFrom(answer.regions[0])
            answer.right.CopyFrom(answer.regions[1])
        return answer

    # ---- executing a split ----

    async def _split(self, step: RegionStep, reason: pdpb.SplitReason) -> tuple[Region, ...] | RegionError:
        region_id = step.region_id
        if region_id in self._in_progress:
            return ServerIsBusy("another split of the region is under way")
        self._in_progress.add(region_id)
        try:
            return await self._execute_split(step, reason)
        finally:
            self._in_progress.discard(region_id)
            self._waiting.pop(region_id, None)

    async def _execute_split(self, step: RegionStep, reason: pdpb.SplitReason) -> tuple[Region, ...] | RegionError:
        engine, region_id = self._engine, step.region_id
        replica = engine.store.replicas.get(region_id)
        if replica is None or replica.region.epoch != step.epoch:
            return EpochNotMatch((replica.region,)) if replica is not None else ServerIsBusy("the region is gone")
        region = replica.region
        assert isinstance(step.action, Split)
        cuts = step.action.keys
        if not cuts:
            cuts = (await measure_region(engine.storage, region, engine.store.settings.split)).middle_key(region)
        parts = await self._allocate_split_ids(region, len(cuts), reason) if cuts else ()
        if not parts:
            self._log.info(
                "not splitting", region_id=region_id, reason=NO_SPLIT_KEY_MESSAGE if not cuts else "PD allocated no IDs"
            )
            return ServerIsBusy(NO_SPLIT_KEY_MESSAGE if not cuts else "PD allocated no IDs")
        applied: asyncio.Future[tuple[Region, ...]] = asyncio.get_running_loop().create_future()
        self._waiting[region_id] = applied
        declined = engine.apply_scheduling_step(replace(step, action=Split(cuts, parts)))
        self._log.info("splitting", region_id=region_id, step=Split(cuts), declined=declined or "no")
        if declined:
            now = engine.store.replicas.get(region_id)
            return EpochNotMatch((now.region if now is not None else region,))
        try:
            async with asyncio.timeout(APPLY_TIMEOUT_S):
                return await applied
        except TimeoutError:
            return ServerIsBusy("the split is not applied yet")

    async def _allocate_split_ids(self, region: Region, count: int, reason: pdpb.SplitReason) -> tuple[SplitIds, ...]:
        request = pdpb.AskBatchSplitRequest(split_count=count, region=pack_region(region), reason=reason)
        answer = await self._pd.call_once(services.PD.AskBatchSplit, request)
        if answer is None:
            return ()
        return tuple(SplitIds(given.new_region_id, tuple(given.new_peer_ids)) for given in answer.ids)

    def _on_split_applied(self, regions: tuple[Region, ...], leads: bool) -> None:
        """Handle an applied split: wake any waiting request and, on the leader, report the split to PD."""
        waiting = self._waiting.get(regions[-1].id)
        if waiting is not None and not waiting.done():
            waiting.set_result(regions)
        if leads:
            self.on_led_split({region.id for region in regions})
            request = pdpb.ReportBatchSplitRequest(regions=[pack_region(region) for region in regions])
            self._spawn_task(self._pd.call_once(services.PD.ReportBatchSplit, request))

    def _spawn_task(self, work: Coroutine[Any, Any, Any]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
