"""The store's HTTP status server.

- GET /status returns 200 with an empty body.
- GET /metrics returns Prometheus metrics under TiKV's names.
- GET /config returns the configuration (see `config_view`).
- GET /region/{id} returns the state of one replica.
- POST /config and PUT /log-level change settings at run time (see `online_config`).

TiKV's endpoints for profiling, fail points, resource groups and pausing gRPC return 404.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import zlib
from pathlib import Path

from drillyard.emulator.host.http import HttpRequest, HttpResponse, Router, json_bytes, text_response
from drillyard.emulator.host.member import ServerProcess
from drillyard.emulator.host.metrics import CONTENT_TYPE, cpu_count
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.nominal_pools import CPU_CORES, NominalPools
from drillyard.emulator.tikv.online_config import ConfigChangeRejected, OnlineConfig, parse_config_request
from drillyard.emulator.tikv.region_meta import region_meta
from drillyard.emulator.tikv.rocksdb_metrics import RocksDbMetrics
from drillyard.emulator.tikv.thread_metrics import ThreadMetrics
from drillyard.emulator.tikv.throttling import FlowControl
from drillyard.emulator.version import EMULATED_VERSION, GIT_HASH

_BOOLEAN_STRINGS = ("true", "false")
SNAPSHOT_SIZE_BUCKETS = tuple(float(1 << power) for power in range(10, 31, 2))
MAX_ID_DIGITS = 20  # decimal digits in the largest 64-bit integer
_NOT_FOUND = text_response("path not found", 404)
_GZIP = 31  # the zlib `wbits` value that selects the gzip format


def _command_line() -> bytes:
    try:
        return Path("/proc/self/cmdline").read_bytes()  # in a forked member, sys.orig_argv is the parent's
    except OSError:
        return b"".join(os.fsencode(word) + b"\0" for word in sys.orig_argv)


class _StatusRouter(Router):
    async def dispatch(self, request: HttpRequest) -> HttpResponse:
        """Route a request. HEAD requests get a 404, as in TiKV."""
        return _NOT_FOUND if request.method == "HEAD" else await super().dispatch(request)


class StatusServer:
    def __init__(
        self,
        engine: Engine,
        member: ServerProcess,
        online: OnlineConfig,
        flow: FlowControl,
        pools: NominalPools | None = None,
    ) -> None:
        self._engine = engine
        self._metrics = member.metrics
        self._log = member.log
        self._online = online
        self._register_metrics(flow, pools)

    def router(self) -> Router:
        router = _StatusRouter(missing=_NOT_FOUND)
        router.add("GET", "/status", self._get_status)
        router.add("GET", "/metrics", self._get_metrics)
        router.add("GET", "/config", self._get_config)
        router.add("POST", "/config", self._change_config)
        router.add("PUT", "/log-level", self._change_log_level)
        router.add("GET", "/engine_type", self._engine_type)
        router.add("GET", "/async_tasks", self._get_async_tasks)
        router.add("GET", "/debug/pprof/cmdline", self._command_line)
        for name in ("heap_list", "heap_activate", "heap_deactivate"):
            router.add("GET", f"/debug/pprof/{name}", self._removed_endpoint)
        router.add("GET", "/region/{id}", self._get_region)
        router.add("GET", "/region", self._region_path_not_found)
        return router

    async def _get_status(self, request: HttpRequest) -> HttpResponse:
        return HttpResponse()

    async def _get_metrics(self, request: HttpRequest) -> HttpResponse:
        page = self._metrics.render()
        accepted = (part.partition(";")[0].strip() for part in request.headers.get("accept-encoding", "").split(","))
        if "gzip" in accepted:
            return HttpResponse(200, zlib.compress(page, 1, _GZIP), CONTENT_TYPE, (("Content-Encoding", "gzip"),))
        return HttpResponse(200, page, CONTENT_TYPE)

    async def _get_async_tasks(self, request: HttpRequest) -> HttpResponse:
        return text_response("".join(sorted(f"{task.get_name()}\n" for task in asyncio.all_tasks())))

    async def _command_line(self, request: HttpRequest) -> HttpResponse:
        return HttpResponse(200, _command_line(), "text/plain")

    async def _removed_endpoint(self, request: HttpRequest) -> HttpResponse:
        return text_response("Deprecated: TiKV has removed this path", 410)

    async def _engine_type(self, request: HttpRequest) -> HttpResponse:
        return text_response("raft-kv")

    # ---- configuration ----

    async def _get_config(self, request: HttpRequest) -> HttpResponse:
        full = request.query_param("full", "false")
        if full not in _BOOLEAN_STRINGS:
            return text_response("provided string was not `true` or `false`", 400)
        return HttpResponse(200, self._online.encoded_document(is_full=full == "true"), "application/json")

    async def _change_config(self, request: HttpRequest) -> HttpResponse:
        if request.query_param("persist", "true") not in _BOOLEAN_STRINGS:
            return text_response("provided string was not `true` or `false`", 400)
        try:
            asked = parse_config_request(request.body)
        except ConfigChangeRejected as refused:
            return text_response(f"failed to decode, error: {refused}", 500)
        try:
            without_effect = self._online.change(asked)
        except ConfigChangeRejected as refused:
            return text_response(f"failed to update, error: {refused}", 500)
        self._log.info("config changed, until this store is started again", change=json.dumps(asked))
        if without_effect:
            self._log.warn("settings without effect in an emulated TiKV", keys=",".join(without_effect))
        return HttpResponse()

    async def _change_log_level(self, request: HttpRequest) -> HttpResponse:
        try:
            level = parse_config_request(request.body)["log-level"]
            self._online.change({"log.level": level})
        except KeyError:
            return text_response("missing field `log-level`", 400)
        except ConfigChangeRejected as refused:
            return text_response(f"invalid log level: {refused}", 400)
        return HttpResponse()

    # ---- regions ----

    async def _region_path_not_found(self, request: HttpRequest) -> HttpResponse:
        return text_response(f"path {request.path} not found", 404)

    async def _get_region(self, request: HttpRequest) -> HttpResponse:
        text = request.params["id"]
        if not text.isascii() or not text.isdigit():
            return await self._region_path_not_found(request)
        if len(text) > MAX_ID_DIGITS or int(text) >= 1 << 64:
            return text_response("invalid region id: number too large to fit in target type", 400)
        replica = self._engine.store.replicas.get(int(text))
        if replica is None or not replica.region.is_initialized:
            return text_response(f"region({int(text)}) not found", 404)
        return HttpResponse(200, json_bytes(region_meta(replica)), "application/json")

    def _register_metrics(self, flow: FlowControl, pools: NominalPools | None) -> None:
        metrics, engine = self._metrics, self._engine
        metrics.gauge("tikv_server_info", "The version of the server.", ("version", "hash")).labels(
            EMULATED_VERSION, GIT_HASH
        ).set(1)
        cores = self._online.values[CPU_CORES] if pools else cpu_count()
        metrics.gauge("tikv_server_cpu_cores_quota", "CPU cores that the server may use.").labels().set(cores)
        memory = metrics.gauge("tikv_server_memory_quota_bytes", "Memory that the server may use.")
        memory.labels().set(self._online.memory_quota)
        sizes = metrics.gauge("tikv_store_size_bytes", "The size of the store.", ("type",))
        engine_size = metrics.gauge("tikv_engine_size_bytes", "The size of the engine's files.", ("db", "type"))
        regions = metrics.gauge("tikv_raftstore_region_count", "Regions on the store.", ("type",))
        reported = metrics.gauge("tikv_pd_heartbeat_tick_total", "Region counts reported to PD.", ("type",))
        traffic = metrics.gauge("tikv_raftstore_snapshot_traffic_total", "Snapshots in progress.", ("type",))
        hibernated = metrics.gauge("tikv_raftstore_hibernated_peer_state", "Peers by hibernation state.", ("state",))

        snapshots = metrics.counter(
            "tikv_raftstore_snapshot_total", "Snapshots sent and installed.", ("type", "status")
        )
        snapshot_size = metrics.histogram(
            "tikv_snapshot_size", "Snapshot size in bytes.", (), SNAPSHOT_SIZE_BUCKETS
        ).labels()

        def count_snapshot(kind: str, status: str, size: int) -> None:
            snapshots.labels(kind, status).inc()
            if kind == "generate" and status == "success":
                snapshot_size.observe(size)

        for kind, status in (("generate", "success"), ("generate", "fail"), ("apply", "success")):
            snapshots.labels(kind, status)
        engine.on_snapshot = count_snapshot
        rocksdb = RocksDbMetrics(metrics, engine.storage, flow, engine.nominal)
        ThreadMetrics(metrics, pools)

        def update() -> None:
            storage, replicas = engine.storage, engine.store.replicas.values()
            sizes.labels("capacity").set(storage.capacity)
            sizes.labels("available").set(storage.available_bytes)
            sizes.labels("used").set(storage.measured_usage.used_bytes)
            engine_size.labels("kv", "default").set(storage.used_bytes)
            for family in (regions, reported):
                family.labels("region").set(sum(replica.region.is_initialized for replica in replicas))
                family.labels("leader").set(sum(replica.is_leader for replica in replicas))
            asleep = sum(replica.rest.is_asleep for replica in replicas)
            hibernated.labels("awaken").set(len(replicas) - asleep)
            hibernated.labels("hibernated").set(asleep)
            for kind, count in zip(("sending", "receiving", "applying"), engine.snapshot_counts(), strict=True):
                traffic.labels(kind).set(count)
            rocksdb.update()

        metrics.before_render(update)
