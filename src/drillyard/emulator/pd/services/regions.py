"""Additional gRPC methods for regions, used by newer clients and by real PD followers."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from typing import Any

from drillyard.emulator.pd.grpc import PdService
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.placement.outcomes import CommandRefused, Refusal
from drillyard.wire import metapb, pdpb
from drillyard.wire import pdpb_late as pb
from drillyard.wire.method import Method
from drillyard.wire.pdpb_late_services import LATEPD
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status

SYNC_BATCH_SIZE = 100  # maximum regions per sync message
SYNC_EVERY_S = 1.0
KEEP_ALIVE_ROUNDS = 10
QueryStream = ServerStream[pb.QueryRegionRequest, pb.QueryRegionResponse]
BucketStream = ServerStream[pb.ReportBucketsRequest, pb.ReportBucketsResponse]
SyncStream = ServerStream[pb.SyncRegionRequest, pb.SyncRegionResponse]


class RegionService(PdService):
    def handlers(self) -> Handlers:
        served: dict[Method[Any, Any], Any] = {
            LATEPD.BatchScanRegions: self.batch_scan,
            LATEPD.AskSplit: self.ask_split,
            LATEPD.ReportSplit: self.report_split,
            LATEPD.SplitAndScatterRegions: self.split_and_scatter,
        }
        return {
            **{method: self._leader_only_handler(method, handle) for method, handle in served.items()},
            LATEPD.QueryRegion: self.query,
            LATEPD.ReportBuckets: self.report_buckets,
            LATEPD.SyncRegions: self.sync,
        }

    # ---- finding regions ----

    async def query(self, stream: QueryStream) -> None:
        """Look up regions in batches, by key, by ID, or as the predecessor of the region that contains a key."""
        async for request in stream:
            leadership = self._require_leader(request)
            response = pb.QueryRegionResponse(header=self._header(self._bootstrap_error()))
            if self._cluster.bootstrapped:
                self._fill_query_response(leadership, request, response)
            await stream.send(response)

    def _fill_query_response(
        self, leadership: PdLeadership, request: pb.QueryRegionRequest, response: pb.QueryRegionResponse
    ) -> None:
        regions = self._cluster.regions
        for find, keys, ids in (
            (regions.find, request.keys, response.key_id_map),
            (regions.previous_region, request.prev_keys, response.prev_key_id_map),
        ):
            for key in keys:
                meta = find(key)
                ids.append(0 if meta is None else meta.id)
                if meta is not None:
                    self._add_region_to_response(leadership, meta, response)
        for region_id in request.ids:
            if (meta := regions.get(region_id)) is not None:
                self._add_region_to_response(leadership, meta, response)
            elif region_id:
                response.regions_by_id[region_id].SetInParent()

    def _add_region_to_response(
        self, leadership: PdLeadership, meta: metapb.Region, response: pb.QueryRegionResponse
    ) -> None:
        if meta.id in response.regions_by_id:
            return
        found = self._describe_region(leadership, meta)
        answer = response.regions_by_id[meta.id]
        answer.region.CopyFrom(meta)
        if found.HasField("leader"):
            answer.leader.CopyFrom(found.leader)
        answer.down_peers.extend(found.down_peers)
        answer.pending_peers.extend(found.pending_peers)

    async def batch_scan(self, leadership: PdLeadership, request: pb.BatchScanRegionsRequest) -> Any:
        """Return the regions that overlap the requested key ranges, without duplicates."""
        for before, after in pairwise(request.ranges):
            if after.start_key < before.end_key:
                raise CommandRefused(Refusal(pdpb.UNKNOWN, "invalid key range, ranges overlapped"))
        found: dict[int, metapb.Region] = {}
        for wanted in request.ranges:
            if wanted.end_key and wanted.start_key > wanted.end_key:
                raise CommandRefused(Refusal(pdpb.UNKNOWN, "invalid key range, start key > end key"))
            regions = self._cluster.regions.scan(wanted.start_key, wanted.end_key, request.limit)
            if request.contain_all_key_range and not 0 < request.limit <= len(regions):
                _check_range_covered(wanted, regions)
            found |= {region.id: region for region in regions}
            if 0 < request.limit <= len(found):
                break
        described = [
            self._describe_region(leadership, meta) for meta in list(found.values())[: max(0, request.limit) or None]
        ]
        for each in described:
            each.leader.SetInParent()  # set the field even if the leader is unknown
        return pb.BatchScanRegionsResponse(regions=described)

    # ---- splitting ----

    async def ask_split(self, leadership: PdLeadership, request: pb.AskSplitRequest) -> Any:
        """Allocate the IDs needed to split a region in two."""
        asked = pdpb.AskBatchSplitRequest(header=request.header, split_count=1)
        if request.HasField("region"):
            asked.region.CopyFrom(request.region)
        answer = await self.ask_batch_split(asked)
        if answer.header.HasField("error"):
            raise CommandRefused(Refusal(answer.header.error.type, answer.header.error.message))
        return pb.AskSplitResponse(new_region_id=answer.ids[0].new_region_id, new_peer_ids=answer.ids[0].new_peer_ids)

    async def report_split(self, leadership: PdLeadership, request: pb.ReportSplitRequest) -> Any:
        regions = [request.left, request.right] if request.HasField("left") and request.HasField("right") else []
        answer = await self.report_batch_split(pdpb.ReportBatchSplitRequest(header=request.header, regions=regions))
        if answer.header.HasField("error"):
            raise CommandRefused(Refusal(answer.header.error.type, answer.header.error.message))
        return pb.ReportSplitResponse()

    async def split_and_scatter(self, leadership: PdLeadership, request: pb.SplitAndScatterRegionsRequest) -> Any:
        split = await self.split_regions(
            pdpb.SplitRegionsRequest(
                header=request.header, split_keys=request.split_keys, retry_limit=request.retry_limit
            )
        )
        if not split.regions_id:
            raise RpcError(Status.UNKNOWN, "empty region")
        scattered = await self.scatter_region(
            pdpb.ScatterRegionRequest(
                header=request.header,
                regions_id=split.regions_id,
                group=request.group,
                retry_limit=request.retry_limit,
            )
        )
        return pb.SplitAndScatterRegionsResponse(
            split_finished_percentage=split.finished_percentage,
            scatter_finished_percentage=scattered.finished_percentage,
            regions_id=split.regions_id,
        )

    # ---- reports ----

    async def report_buckets(self, stream: BucketStream) -> None:
        """Accept and discard bucket reports, because the emulator does not use region buckets."""
        async for request in stream:
            self._require_leader(request)
        await stream.send(pb.ReportBucketsResponse(header=self._header()))

    async def sync(self, stream: SyncStream) -> None:
        """Send all regions and their leaders, then stream changes for as long as this member is the leader."""
        request = await stream.recv()
        if request is None:
            return
        leadership = self._require_leader(request)
        sent: dict[int, tuple[metapb.Region, int]] = {}
        quiet = 0
        while not leadership.ended.is_set():
            changed = [
                (meta, leader)
                for meta, leader in self._regions_with_leaders(leadership)
                if sent.get(meta.id) != (meta, leader.id)
            ]
            for start in range(0, len(changed), SYNC_BATCH_SIZE):
                await stream.send(
                    self._build_sync_response(leadership, changed[start : start + SYNC_BATCH_SIZE], len(sent))
                )
                sent |= {meta.id: (meta, leader.id) for meta, leader in changed[start : start + SYNC_BATCH_SIZE]}
            quiet = 0 if changed else quiet + 1
            if quiet % KEEP_ALIVE_ROUNDS == 1:
                await stream.send(self._build_sync_response(leadership, [], len(sent)))
            await asyncio.sleep(SYNC_EVERY_S)
        self._require_leader(request)  # raises the "not leader" error

    def _regions_with_leaders(self, leadership: PdLeadership) -> list[tuple[metapb.Region, metapb.Peer]]:
        return [(meta, leadership.heartbeat_cache.leader_of(meta) or metapb.Peer()) for meta in self._cluster.regions]

    def _region_stats(self, leadership: PdLeadership, region: metapb.Region) -> pb.RegionStat:
        report = leadership.heartbeat_cache.regions.get(region.id)
        if report is None:
            return pb.RegionStat()
        beat = report.request
        return pb.RegionStat(
            bytes_written=beat.bytes_written,
            bytes_read=beat.bytes_read,
            keys_written=beat.keys_written,
            keys_read=beat.keys_read,
        )

    def _build_sync_response(
        self, leadership: PdLeadership, regions: list[tuple[metapb.Region, metapb.Peer]], start_index: int
    ) -> pb.SyncRegionResponse:
        return pb.SyncRegionResponse(
            header=self._header(),
            regions=[meta for meta, _ in regions],
            region_leaders=[leader for _, leader in regions],
            region_stats=[self._region_stats(leadership, meta) for meta, _ in regions],
            start_index=start_index,
        )


def _check_range_covered(wanted: pb.KeyRange, regions: list[metapb.Region]) -> None:
    """Raise `CommandRefused` unless `regions` cover the whole requested key range."""
    end = wanted.start_key
    for region in regions:
        if region.start_key > end:
            break
        end = region.end_key
        if not end or (wanted.end_key and end >= wanted.end_key):
            return
    raise CommandRefused(
        Refusal(
            pdpb.REGIONS_NOT_CONTAIN_ALL_KEY_RANGE,
            f"[PD:region:ErrRegionNotAdjacent]key range[{wanted.start_key.hex()}, {wanted.end_key.hex()}) "
            f"found a hole after {end.hex()}",
        )
    )
