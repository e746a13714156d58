"""PD's core gRPC API for stores and clients, with the same methods, responses and errors as real PD.

Every member serves GetMembers and GetClusterInfo. All other methods need the leader: a follower returns UNAVAILABLE
"not leader", and the client then looks for the leader. The cluster ID is validated before the rest of the request.
Real PD reports some errors in the response header (with gRPC status OK) and others as a gRPC status, and each handler
follows suit.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

from google.protobuf.message import DecodeError

from drillyard.emulator.host import health
from drillyard.emulator.pd import region_actions
from drillyard.emulator.pd.leadership import PdLeadership, StoreHeartbeatStream
from drillyard.emulator.pd.member import to_pdpb
from drillyard.emulator.pd.services.base import NOT_LEADER, PdServiceBase
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.cluster import find_bootstrap_error, is_epoch_older
from drillyard.emulator.placement.go_text import go_text
from drillyard.emulator.placement.operator_api import OperatorApi, OperatorRefused
from drillyard.emulator.placement.operators import OperatorBuildError
from drillyard.emulator.placement.outcomes import Refusal
from drillyard.emulator.placement.replication import UndeterminedOutcome
from drillyard.emulator.placement.safe_points import FOREVER_S, GC_WORKER
from drillyard.emulator.placement.scatter import success_percentage
from drillyard.emulator.placement.stores import find_strict_label_error, merged_labels
from drillyard.emulator.placement.timestamps import LOGICAL_END
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.wire import drillpb, metapb, pdpb
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status
from drillyard.wire.services import PD

KEEP_ALIVE_S = 60.0
MAX_SPLIT = 1024
FOLLOWER_NOT_ALLOWED = (
    "not leader and follower handling not allowed"  # for methods that real PD can serve from followers
)
TSO_ERROR_PREFIX = "[PD:tso:ErrGenerateTimestamp]generate timestamp failed, "
HeartbeatStream = ServerStream[pdpb.RegionHeartbeatRequest, pdpb.RegionHeartbeatResponse]
TsoStream = ServerStream[pdpb.TsoRequest, pdpb.TsoResponse]


class PdService(PdServiceBase):
    """Handlers for PD's core gRPC methods. They delegate decisions to `PdLeadership` and the replicated state."""

    def handlers(self) -> Handlers:
        return {
            PD.GetMembers: self.get_members,
            PD.GetClusterInfo: self.get_cluster_info,
            PD.GetMinTS: self.get_min_ts,
            PD.Tso: self.tso,
            PD.Bootstrap: self.bootstrap,
            PD.IsBootstrapped: self.is_bootstrapped,
            PD.AllocID: self.alloc_id,
            PD.GetStore: self.get_store,
            PD.PutStore: self.put_store,
            PD.GetAllStores: self.get_all_stores,
            PD.StoreHeartbeat: self.store_heartbeat,
            PD.RegionHeartbeat: self.region_heartbeat,
            PD.GetRegion: self.get_region,
            PD.GetPrevRegion: self.get_prev_region,
            PD.GetRegionByID: self.get_region_by_id,
            PD.ScanRegions: self.scan_regions,
            PD.AskBatchSplit: self.ask_batch_split,
            PD.ReportBatchSplit: self.report_batch_split,
            PD.GetClusterConfig: self.get_cluster_config,
            PD.GetGCSafePoint: self.get_gc_safe_point,
            PD.UpdateGCSafePoint: self.update_gc_safe_point,
            PD.UpdateServiceGCSafePoint: self.update_service_gc_safe_point,
            PD.GetOperator: self.get_operator,
            PD.ScatterRegion: self.scatter_region,
            PD.SplitRegions: self.split_regions,
            **health.handlers(),
        }

    # ---- methods served by every member ----

    async def get_members(self, request: pdpb.GetMembersRequest) -> pdpb.GetMembersResponse:
        response = pdpb.GetMembersResponse(header=self._header())
        response.members.extend(to_pdpb(record) for record in self._member.member_records())
        if (leader := self._member.leader()) is not None:
            response.leader.CopyFrom(to_pdpb(leader))
        if (leader := self._member.etcd_leader()) is not None:
            response.etcd_leader.CopyFrom(to_pdpb(leader))
        return response

    async def get_cluster_info(self, request: pdpb.GetClusterInfoRequest) -> pdpb.GetClusterInfoResponse:
        return pdpb.GetClusterInfoResponse(header=self._header(), serviceModes=[pdpb.PD_SVC_MODE])

    # ---- timestamps and ids ----

    async def tso(self, stream: TsoStream) -> None:
        async for request in stream:
            self._check_cluster_id(request.header.cluster_id)
            leadership = self._member.leadership
            if leadership is None:
                raise RpcError(Status.UNKNOWN, f"{TSO_ERROR_PREFIX}requested pd is not leader of cluster")
            if request.dc_location not in ("", "global"):
                place = f"{request.dc_location} allocator not found, generate timestamp failed"
                raise RpcError(Status.UNKNOWN, f"[PD:tso:ErrGetAllocator]get allocator failed, {place}")
            if request.count == 0:
                raise RpcError(Status.UNKNOWN, f"{TSO_ERROR_PREFIX}tso count should be positive")
            if request.count >= LOGICAL_END:
                raise RpcError(Status.UNKNOWN, f"{TSO_ERROR_PREFIX}tso count should be less than {LOGICAL_END}")
            try:
                stamp = await leadership.allocate_timestamp(request.count)
            except (ProposalDropped, UndeterminedOutcome) as error:
                raise RpcError(
                    Status.UNKNOWN, f"{TSO_ERROR_PREFIX}requested pd is not leader of cluster anymore"
                ) from error
            timestamp = pdpb.Timestamp(physical=stamp.physical, logical=stamp.logical)
            await stream.send(pdpb.TsoResponse(header=self._header(), count=request.count, timestamp=timestamp))

    async def get_min_ts(self, request: pdpb.GetMinTSRequest) -> pdpb.GetMinTSResponse:
        """Return a lower bound for all future timestamps. With a single allocator, this is simply a new timestamp."""
        stamp = await self._await_as_leader(self._require_leader(request).allocate_timestamp(1))
        timestamp = pdpb.Timestamp(physical=stamp.physical, logical=stamp.logical)
        return pdpb.GetMinTSResponse(header=self._header(), timestamp=timestamp)

    async def alloc_id(self, request: pdpb.AllocIDRequest) -> pdpb.AllocIDResponse:
        ids = await self._await_as_leader(self._require_leader(request).allocate_ids(1))
        return pdpb.AllocIDResponse(header=self._header(), id=ids[0])

    # ---- bootstrap ----

    async def is_bootstrapped(self, request: pdpb.IsBootstrappedRequest) -> pdpb.IsBootstrappedResponse:
        self._require_leader(request)
        return pdpb.IsBootstrappedResponse(header=self._header(), bootstrapped=self._cluster.bootstrapped)

    async def bootstrap(self, request: pdpb.BootstrapRequest) -> pdpb.BootstrapResponse:
        leadership = self._require_leader(request)
        if not self._cluster.bootstrapped and (mistake := find_bootstrap_error(request, self._member.cluster_id)):
            return pdpb.BootstrapResponse(header=self._header(Refusal(pdpb.UNKNOWN, mistake)))
        record = drillpb.PdBootstrap(store=request.store, region=request.region, now_ns=leadership.clock.now_ns())
        outcome = await self._await_as_leader(leadership.consensus.submit(drillpb.PdCommand(bootstrap=record)))
        return pdpb.BootstrapResponse(header=self._header(outcome.refusal))

    # ---- stores ----

    async def put_store(self, request: pdpb.PutStoreRequest) -> pdpb.PutStoreResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.PutStoreResponse(header=self._header(refusal))
        if not request.HasField("store"):
            return pdpb.PutStoreResponse(header=self._header(Refusal(pdpb.UNKNOWN, "invalid put store <nil>")))
        if mistake := self._validate_store_labels(request.store):
            return pdpb.PutStoreResponse(header=self._header(Refusal(pdpb.UNKNOWN, mistake)))
        limits = {} if request.store.id in self._cluster.stores else dict(self._member.default_store_limits)
        outcome = await self._await_as_leader(leadership.consensus.submit(drillpb.PdCommand(put_store=request.store)))
        for kind, rate in limits.items() if outcome.refusal is None else ():
            is_add = kind == "add-peer"
            limit = drillpb.PdStoreLimit(store_id=request.store.id, rate=rate, add_peer=is_add, remove_peer=not is_add)
            await self._await_as_leader(leadership.consensus.submit(drillpb.PdCommand(limit_store=limit)))
        return pdpb.PutStoreResponse(header=self._header(outcome.refusal))

    def _validate_store_labels(self, store: metapb.Store) -> str:
        settings = self._member.settings.placement_settings()
        known = self._cluster.stores.get(store.id)
        if not settings.strictly_match_label or (known is not None and known.state == metapb.Tombstone):
            return ""
        labels = merged_labels(known.labels if known is not None else (), store.labels)
        return find_strict_label_error(labels, settings.location_labels)

    async def get_store(self, request: pdpb.GetStoreRequest) -> pdpb.GetStoreResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.GetStoreResponse(header=self._header(refusal))
        store = self._cluster.stores.get(request.store_id)
        if store is None:
            refusal = Refusal(pdpb.UNKNOWN, f"invalid store ID {request.store_id}, not found")
            return pdpb.GetStoreResponse(header=self._header(refusal))
        report = leadership.heartbeat_cache.stores.get(store.id)
        stats = report.stats if report is not None else pdpb.StoreStats()
        return pdpb.GetStoreResponse(
            header=self._header(), store=self._with_last_heartbeat(leadership, store), stats=stats
        )

    async def get_all_stores(self, request: pdpb.GetAllStoresRequest) -> pdpb.GetAllStoresResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.GetAllStoresResponse(header=self._header(refusal))
        stores = [
            self._with_last_heartbeat(leadership, store)
            for _, store in sorted(self._cluster.stores.items())
            if not (request.exclude_tombstone_stores and store.state == metapb.Tombstone)
        ]
        return pdpb.GetAllStoresResponse(header=self._header(), stores=stores)

    async def store_heartbeat(self, request: pdpb.StoreHeartbeatRequest) -> pdpb.StoreHeartbeatResponse:
        leadership = self._require_leader(request)
        if not request.HasField("stats"):
            raise RpcError(Status.UNKNOWN, f"invalid store heartbeat command, but {go_text(request)}")
        refusal = self._bootstrap_error() or leadership.on_store_heartbeat(request.stats)
        response = pdpb.StoreHeartbeatResponse(header=self._header(refusal))
        if refusal is None:
            response.cluster_version = self._cluster.cluster_version
            response.state = self._cluster.stores[request.stats.store_id].node_state
            if (plan := leadership.recovery_plan(request)) is not None:
                response.recovery_plan.CopyFrom(plan)
        return response

    # ---- regions ----

    async def region_heartbeat(self, stream: HeartbeatStream) -> None:
        """Receive a store's region heartbeats and send scheduling steps back.

        The stream closes when either direction finishes or this member loses leadership.
        """
        leadership = self._member.leadership
        if leadership is None:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)
        stream.send_headers()
        store_stream = StoreHeartbeatStream()
        loop = asyncio.get_running_loop()
        tasks = [
            loop.create_task(self._receive_heartbeats(stream, leadership, store_stream)),
            loop.create_task(self._send_responses(stream, leadership, store_stream)),
            loop.create_task(leadership.ended.wait()),
        ]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            leadership.unbind_stream(store_stream)
            for part in tasks:
                part.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        if tasks[2] in done:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)
        for part in done:
            part.result()  # re-raise the task's exception, if any

    async def _receive_heartbeats(
        self, stream: HeartbeatStream, leadership: PdLeadership, store_stream: StoreHeartbeatStream
    ) -> None:
        bound = 0
        async for request in stream:
            self._check_cluster_id(request.header.cluster_id)
            if (refusal := self._bootstrap_error()) is not None:
                await stream.send(pdpb.RegionHeartbeatResponse(header=self._header(refusal)))
                return
            store_id = request.leader.store_id
            if store_id not in self._cluster.stores:
                raise RpcError(Status.UNKNOWN, f"invalid store ID {store_id}, not found")
            if bound != store_id:
                leadership.bind_stream(store_id, store_stream)
                bound = store_id
            if mistake := _validate_region_heartbeat(request):
                store_stream.put(
                    pdpb.RegionHeartbeatResponse(
                        header=self._header(Refusal(pdpb.UNKNOWN, mistake)), target_peer=request.leader
                    )
                )
                continue
            leadership.on_region_heartbeat(request)

    async def _send_responses(
        self, stream: HeartbeatStream, leadership: PdLeadership, store_stream: StoreHeartbeatStream
    ) -> None:
        while True:
            try:
                # Avoid `wait_for`: before Python 3.12 it can swallow a cancellation if a result arrives at the same
                # time.
                async with asyncio.timeout(KEEP_ALIVE_S):
                    response = await store_stream.queue.get()
            except TimeoutError:
                response = pdpb.RegionHeartbeatResponse(header=self._header())
                leadership.count_keep_alive(store_stream)
            await stream.send(response)

    async def get_region(self, request: pdpb.GetRegionRequest) -> pdpb.GetRegionResponse:
        return self._look_up_region(request, lambda: self._cluster.regions.find(request.region_key))

    async def get_prev_region(self, request: pdpb.GetRegionRequest) -> pdpb.GetRegionResponse:
        return self._look_up_region(request, lambda: self._cluster.regions.previous_region(request.region_key))

    async def get_region_by_id(self, request: pdpb.GetRegionByIDRequest) -> pdpb.GetRegionResponse:
        return self._look_up_region(request, lambda: self._cluster.regions.get(request.region_id))

    def _look_up_region(self, request: Any, find: Callable[[], metapb.Region | None]) -> pdpb.GetRegionResponse:
        leadership = self._require_leader(request, FOLLOWER_NOT_ALLOWED)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.GetRegionResponse(header=self._header(refusal))
        meta = find()
        if meta is None:
            return pdpb.GetRegionResponse(header=self._header())
        found = self._describe_region(leadership, meta)
        return pdpb.GetRegionResponse(
            header=self._header(),
            region=found.region,
            leader=found.leader if found.HasField("leader") else None,
            down_peers=found.down_peers,
            pending_peers=found.pending_peers,
        )

    async def scan_regions(self, request: pdpb.ScanRegionsRequest) -> pdpb.ScanRegionsResponse:
        leadership = self._require_leader(request, FOLLOWER_NOT_ALLOWED)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.ScanRegionsResponse(header=self._header(refusal))
        response = pdpb.ScanRegionsResponse(header=self._header())
        for meta in self._cluster.regions.scan(request.start_key, request.end_key, request.limit):
            described = self._describe_region(leadership, meta)
            described.leader.SetInParent()  # set the field even if the leader is unknown
            response.region_metas.append(meta)
            response.leaders.append(described.leader)
            response.regions.append(described)
        return response

    async def ask_batch_split(self, request: pdpb.AskBatchSplitRequest) -> pdpb.AskBatchSplitResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.AskBatchSplitResponse(header=self._header(refusal))
        if (refusal := self._validate_split_request(request, leadership)) is not None:
            return pdpb.AskBatchSplitResponse(header=self._header(refusal))
        response = pdpb.AskBatchSplitResponse(header=self._header())
        for _ in range(request.split_count):
            ids = await self._await_as_leader(leadership.allocate_ids(1 + len(request.region.peers)))
            response.ids.add(new_region_id=ids[0], new_peer_ids=ids[1:])
        parts = [request.region.id, *(each.new_region_id for each in response.ids)]
        leadership.placement.record_split(parts, leadership.clock.now_ns())
        return response

    def _validate_split_request(self, request: pdpb.AskBatchSplitRequest, leadership: PdLeadership) -> Refusal | None:
        """Return the reason for rejecting a split request, or None if the split may proceed."""
        if not request.HasField("region"):
            return Refusal(pdpb.REGION_NOT_FOUND, "missing region for split")
        if leadership.coordinator.is_recovering:
            return Refusal(pdpb.UNKNOWN, "[PD:cluster:ErrSchedulingIsHalted]scheduling is halted")
        if request.split_count > MAX_SPLIT:
            return Refusal(
                pdpb.UNKNOWN, f"a split can create at most {MAX_SPLIT} new regions, not {request.split_count}"
            )
        known = self._cluster.regions.find(request.region.start_key)
        if known is not None and is_epoch_older(request.region.region_epoch, known.region_epoch):
            given = request.region.region_epoch if request.region.HasField("region_epoch") else None
            epochs = f"request: {go_text(given)}, current: {go_text(known.region_epoch)}"
            return Refusal(pdpb.UNKNOWN, f"invalid region epoch, {epochs}")
        stale = self._cluster.regions.staleness_error(request.region)
        return Refusal(pdpb.UNKNOWN, stale) if stale else None

    async def report_batch_split(self, request: pdpb.ReportBatchSplitRequest) -> pdpb.ReportBatchSplitResponse:
        """Acknowledge a split without changing any state. The new regions report their metadata in heartbeats."""
        self._require_leader(request)
        refusal = self._bootstrap_error()
        if refusal is None and not _are_contiguous(request.regions):
            refusal = Refusal(pdpb.UNKNOWN, "invalid split region")
        return pdpb.ReportBatchSplitResponse(header=self._header(refusal))

    async def get_operator(self, request: pdpb.GetOperatorRequest) -> pdpb.GetOperatorResponse:
        leadership = self._require_leader(request)
        refusal = self._bootstrap_error()
        found = leadership.placement.controller.latest_operator(request.region_id, leadership.clock.now_ns())
        if refusal is None and found is None:
            refusal = Refusal(pdpb.REGION_NOT_FOUND, "Not Found")
        if refusal is not None or found is None:
            return pdpb.GetOperatorResponse(header=self._header(refusal))
        return pdpb.GetOperatorResponse(
            header=self._header(),
            region_id=found.region_id,
            desc=found.desc.encode(),
            status=found.status.proto_status,
            kind=found.kind.text.encode(),
        )

    async def scatter_region(self, request: pdpb.ScatterRegionRequest) -> pdpb.ScatterRegionResponse:
        """Scatter a single region, or a list of regions with up to `retry_limit` retries."""
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.ScatterRegionResponse(header=self._header(refusal))
        if request.regions_id:
            return await self._scatter_many(leadership, request)
        operator_api = OperatorApi.from_placement(leadership.placement, leadership.clock.now_ns())
        region = operator_api.cluster_view.region(request.region_id)
        if region is None:
            # real PD also leaves the %d unformatted
            unknown = Refusal(pdpb.REGION_NOT_FOUND, "region %d not found")
            return pdpb.ScatterRegionResponse(header=self._header(unknown))
        try:
            operator_api.scatter(region, request.group)
        except OperatorBuildError as error:
            raise RpcError(Status.UNKNOWN, str(error)) from error
        except OperatorRefused:
            queued = "operator canceled because cannot add an operator to the execute queue"
            return pdpb.ScatterRegionResponse(header=self._header(Refusal(pdpb.UNKNOWN, queued)))
        finally:
            leadership.flush_output()
        return pdpb.ScatterRegionResponse(header=self._header(), finished_percentage=100)

    async def _scatter_many(
        self, leadership: PdLeadership, request: pdpb.ScatterRegionRequest
    ) -> pdpb.ScatterRegionResponse:
        try:
            left = await region_actions.scatter(leadership, request.regions_id, request.group, request.retry_limit)
        except OperatorRefused as refused:
            raise RpcError(Status.UNKNOWN, refused.message) from refused
        done = len(request.regions_id) - len(left)
        return pdpb.ScatterRegionResponse(
            header=self._header(), finished_percentage=success_percentage(done, len(left))
        )

    async def split_regions(self, request: pdpb.SplitRegionsRequest) -> pdpb.SplitRegionsResponse:
        """Split regions at the given keys, waiting up to a minute per attempt for the new regions to appear."""
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.SplitRegionsResponse(header=self._header(refusal))
        percentage, region_ids = await region_actions.split(leadership, request.split_keys, request.retry_limit)
        return pdpb.SplitRegionsResponse(header=self._header(), finished_percentage=percentage, regions_id=region_ids)

    # ---- cluster configuration and GC safe points ----

    async def get_cluster_config(self, request: pdpb.GetClusterConfigRequest) -> pdpb.GetClusterConfigResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.GetClusterConfigResponse(header=self._header(refusal))
        config = metapb.Cluster(id=self._member.cluster_id, max_peer_count=leadership.settings.max_replicas())
        put = self._cluster.etcd.store.get(etcd_keys.cluster(self._member.cluster_id))
        if put is not None:
            with contextlib.suppress(DecodeError):  # an etcd client may have overwritten the value
                config.MergeFromString(put.value)
        return pdpb.GetClusterConfigResponse(header=self._header(), cluster=config)

    async def get_gc_safe_point(self, request: pdpb.GetGCSafePointRequest) -> pdpb.GetGCSafePointResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.GetGCSafePointResponse(header=self._header(refusal))
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        return pdpb.GetGCSafePointResponse(header=self._header(), safe_point=self._cluster.safe_points().gc_safe_point)

    async def update_gc_safe_point(self, request: pdpb.UpdateGCSafePointRequest) -> pdpb.UpdateGCSafePointResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.UpdateGCSafePointResponse(header=self._header(refusal))
        outcome = await self._await_as_leader(
            leadership.consensus.submit(drillpb.PdCommand(safe_point=request.safe_point))
        )
        return pdpb.UpdateGCSafePointResponse(header=self._header(), new_safe_point=outcome.value)

    async def update_service_gc_safe_point(
        self, request: pdpb.UpdateServiceGCSafePointRequest
    ) -> pdpb.UpdateServiceGCSafePointResponse:
        leadership = self._require_leader(request)
        if (refusal := self._bootstrap_error()) is not None:
            return pdpb.UpdateServiceGCSafePointResponse(header=self._header(refusal))
        if not request.service_id:
            raise RpcError(Status.UNKNOWN, "service id of service safepoint cannot be empty")
        if request.service_id == GC_WORKER.encode() and request.TTL != FOREVER_S:
            mistake = "TTL of gc_worker's service safe point must be infinity"
            raise RpcError(
                Status.UNKNOWN, mistake if request.TTL > 0 else "cannot remove service safe point of gc_worker"
            )
        now_s = leadership.clock.now_ns() // 10**9
        wanted = drillpb.PdServiceSafePoint(
            service_id=request.service_id.decode("utf-8", "backslashreplace"),
            expires_s=min(now_s + request.TTL, FOREVER_S) if request.TTL > 0 else 0,
            safe_point=request.safe_point,
            now_s=now_s,
        )
        outcome = await self._await_as_leader(leadership.consensus.submit(drillpb.PdCommand(service_safe_point=wanted)))
        lowest = outcome.answer
        return pdpb.UpdateServiceGCSafePointResponse(
            header=self._header(),
            service_id=lowest.service_id.encode(),
            TTL=lowest.expired_at - now_s,
            min_safe_point=lowest.safe_point,
        )


def _are_contiguous(regions: Sequence[metapb.Region]) -> bool:
    """True if there are at least two regions and their key ranges are contiguous, as they are after a split."""
    return len(regions) > 1 and all(
        left.end_key == right.start_key and (not right.end_key or left.start_key < right.end_key)
        for left, right in pairwise(regions)
    )


def _validate_region_heartbeat(request: pdpb.RegionHeartbeatRequest) -> str:
    if request.leader.id == 0:
        return "invalid request leader"
    if request.region.id == 0:
        return "invalid request region"
    if not request.region.peers:
        return "invalid region, zero region peer count"
    if request.region.end_key and request.region.start_key >= request.region.end_key:
        return "invalid region, its end key is not after its start key"
    return ""
