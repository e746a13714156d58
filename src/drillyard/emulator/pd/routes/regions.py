"""HTTP routes that look up regions by ID, key, store or state, or rank them by a metric.

Region metadata comes from the replicated state. Everything else comes from the latest heartbeats.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from urllib.parse import unquote_to_bytes, urlsplit

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    ClusterHandler,
    HttpRoute,
    RouteGroup,
    compact_json_response,
    decode_hex,
    invalid_int_response,
    invalid_uint_response,
    json_response,
    parse_int,
    parse_uint,
)
from drillyard.emulator.placement import views
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache, RegionHeartbeat
from drillyard.emulator.placement.keyspaces import KeyspaceRefused, key_ranges
from drillyard.emulator.placement.views import REGION_CHECKS, Json
from drillyard.wire import metapb

DEFAULT_LIMIT = 16  # default limit for top-N region lists
RegionSortKey = Callable[[metapb.Region, RegionHeartbeat | None], int]


# The sort key for each top-N route, `regions/<name>`. The largest value comes first.
SORT_KEYS: Mapping[str, RegionSortKey] = {
    "writeflow": lambda meta, report: report.request.bytes_written if report is not None else 0,
    "readflow": lambda meta, report: report.request.bytes_read if report is not None else 0,
    "confver": lambda meta, report: meta.region_epoch.conf_ver,
    "version": lambda meta, report: meta.region_epoch.version,
    "size": lambda meta, report: report.size_mib if report is not None else 0,
    "keys": lambda meta, report: report.request.approximate_keys if report is not None else 0,
    "cpu": lambda meta, report: report.request.cpu_usage if report is not None else 0,
}


class RegionRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        served: dict[str, ClusterHandler] = {
            "regions": lambda request, leadership: self._region_list_response(leadership, list(self._cluster.regions)),
            "regions/count": lambda request, leadership: json_response(
                {"count": len(self._cluster.regions), "regions": None}
            ),
            "regions/key": self._get_regions_by_key,
            "regions/replicated": self._get_replication_state,
            "regions/store/{id}": self._get_store_regions,
            "regions/keyspace/id/{id}": self._get_keyspace_regions,
            "regions/sibling/{id}": self._get_siblings,
            "regions/range-holes": self._get_range_holes,
            "regions/check/hist-size": self._get_size_histogram,
            "regions/check/hist-keys": self._get_key_count_histogram,
            "regions/check/offline-peer": self._get_offline_peer_regions,
            "regions/check/{kind}": self._get_regions_by_check,
            **{f"regions/{name}": partial(self._get_top_regions, measure) for name, measure in SORT_KEYS.items()},
            "region/id/{id}": self._get_region_by_id,
            "region/key/{key}": self._get_region_by_key,
            "stats/region": self._get_statistics,
        }
        return [HttpRoute("GET", f"{V1}/{path}", cluster_handler=handler) for path, handler in served.items()]

    def _format_region(self, meta: metapb.Region, reports: HeartbeatCache) -> Json:
        return views.render_region(meta, reports.regions.get(meta.id), reports.leader_of(meta))

    def _region_list_response(self, leadership: PdLeadership, metas: list[metapb.Region]) -> HttpResponse:
        return compact_json_response(
            views.render_regions(views.encode_regions(metas, self._cluster, leadership.heartbeat_cache))
        )

    def _region_response(self, leadership: PdLeadership, meta: metapb.Region | None) -> HttpResponse:
        return compact_json_response(
            views.NO_REGION if meta is None else self._format_region(meta, leadership.heartbeat_cache)
        )

    def _get_region_by_id(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        region_id = parse_uint(request.params["id"])
        if region_id is None:
            return invalid_uint_response(request.params["id"])
        return self._region_response(leadership, self._cluster.regions.get(region_id))

    def _get_region_by_key(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        key = unquote_to_bytes(urlsplit(request.target).path.rpartition("/")[2].replace("+", " "))
        if request.query_param("format") == "hex":
            try:
                key = decode_hex(key.decode("latin-1"))
            except ValueError as error:
                return json_response(str(error), 400)
        return self._region_response(leadership, self._cluster.regions.find(key))

    def _get_regions_by_key(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        limit = parse_int(request.query_param("limit", "16"))
        if limit is None:
            return invalid_int_response(request.query_param("limit"))
        start, end = request.query_param_bytes("key"), request.query_param_bytes("end_key")
        return self._region_list_response(leadership, self._cluster.regions.scan(start, end, limit))

    def _get_replication_state(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report whether every region in a hex-encoded key range has exactly the configured number of replicas."""
        if "startKey" not in request.query or "endKey" not in request.query:
            return error_response("404 page not found", 404)
        try:
            start, end = (decode_hex(request.query_param(name)) for name in ("startKey", "endKey"))
        except ValueError as error:
            return json_response(str(error), 400)
        replicas = self._member.settings.max_replicas()
        regions = self._cluster.regions.scan(start, end, 0)
        whole = all([peer.role for peer in meta.peers] == [metapb.Voter] * replicas for meta in regions)
        return json_response("REPLICATED" if whole else "INPROGRESS")

    def _get_store_regions(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = parse_int(request.params["id"])
        if store_id is None:
            return invalid_int_response(request.params["id"])
        metas = [meta for meta in self._cluster.regions if any(peer.store_id == store_id for peer in meta.peers)]
        return self._region_list_response(leadership, metas)

    def _get_keyspace_regions(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """List a keyspace's regions, first for its raw key range and then for its transactional key range."""
        keyspace_id, limit = (
            parse_uint(request.params["id"]),
            parse_int(request.query_param("limit", str(DEFAULT_LIMIT))),
        )
        if keyspace_id is None:
            return invalid_uint_response(request.params["id"])
        if limit is None:
            return invalid_int_response(request.query_param("limit"))
        try:
            ranges = key_ranges(self._cluster.keyspaces.get(keyspace_id).id)
        except KeyspaceRefused as error:
            return json_response(str(error), 400)
        regions: list[metapb.Region] = []
        for start, end in ranges:
            if not 0 < limit <= len(regions):
                regions += self._cluster.regions.scan(start, end, limit - len(regions) if limit > 0 else 0)
        return self._region_list_response(leadership, regions)

    def _get_top_regions(self, measure: RegionSortKey, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        limit = parse_int(request.query_param("limit", str(DEFAULT_LIMIT)))
        if limit is None:
            return invalid_int_response(request.query_param("limit"))
        metas = sorted(
            self._cluster.regions,
            key=lambda meta: measure(meta, leadership.heartbeat_cache.regions.get(meta.id)),
            reverse=True,
        )
        return self._region_list_response(leadership, metas[: max(0, limit)])

    def _get_siblings(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        region_id = parse_int(request.params["id"])
        if region_id is None:
            return invalid_int_response(request.params["id"])
        region_id %= 1 << 64
        regions = self._cluster.regions
        meta = regions.get(region_id)
        if meta is None:
            return json_response(f"[PD:region:ErrRegionNotFound]region {region_id} not found", 404)
        neighbours = [regions.previous_region(meta.start_key), regions.next_region(meta)]
        shown = [
            views.NO_REGION if neighbour is None else self._format_region(neighbour, leadership.heartbeat_cache)
            for neighbour in neighbours
        ]
        return compact_json_response(views.render_regions(shown))

    def _get_statistics(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        start, end = (request.query_param_bytes(name) for name in ("start_key", "end_key"))
        regions = self._cluster.regions.scan(start, end, 0)
        if "count" in request.query:
            return json_response({**views.NO_STATISTICS, "count": len(regions)})
        return json_response(views.render_region_stats(self._cluster, leadership.heartbeat_cache, regions))

    def _get_range_holes(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        holes: list[list[str]] = []
        reached = b""
        for meta in self._cluster.regions:
            if meta.start_key > reached:
                holes.append([views.hex_key(reached), views.hex_key(meta.start_key)])
            if not meta.end_key:
                return json_response(holes)
            reached = meta.end_key
        return json_response([*holes, [views.hex_key(reached), ""]])

    def _get_regions_by_check(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        kind = request.params["kind"]
        if kind not in REGION_CHECKS:
            return error_response("404 page not found", 404)
        replicas = self._member.settings.max_replicas()
        return self._region_list_response(
            leadership, views.regions_matching_check(kind, self._cluster, leadership.heartbeat_cache, replicas)
        )

    def _get_offline_peer_regions(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        leaving = {store.id for store in self._cluster.stores.values() if store.node_state == metapb.Removing}
        metas = [meta for meta in self._cluster.regions if any(peer.store_id in leaving for peer in meta.peers)]
        return self._region_list_response(leadership, metas)

    def _get_size_histogram(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        sizes = [
            SORT_KEYS["size"](meta, leadership.heartbeat_cache.regions.get(meta.id)) for meta in self._cluster.regions
        ]
        return self._histogram_response(request, sizes, 1)

    def _get_key_count_histogram(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        keys = [
            SORT_KEYS["keys"](meta, leadership.heartbeat_cache.regions.get(meta.id)) for meta in self._cluster.regions
        ]
        return self._histogram_response(request, keys, 1000)

    def _histogram_response(self, request: HttpRequest, values: list[int], least: int) -> HttpResponse:
        asked = request.query_param("bound", str(least))
        width = parse_int(asked)
        return (
            invalid_int_response(asked) if width is None else json_response(views.histogram(values, max(width, least)))
        )
