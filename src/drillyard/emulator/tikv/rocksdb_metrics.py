"""Exports RocksDB statistics under TiKV's metric names. The statistics are read only at scrape time.

Counts and latencies cover the whole time since the store started, whereas TiKV's latency gauges cover only the last
few seconds. An emulated store has one RocksDB instance with a single column family, which also holds the Raft logs.
"""

from __future__ import annotations

import re

from drillyard.emulator.host.metrics import Counter, Gauge, MetricFamily, Registry
from drillyard.emulator.host.storage import Storage
from drillyard.emulator.tikv.nominal_data import NominalData
from drillyard.emulator.tikv.throttling import FlowControl

LEVELS = 7
HISTOGRAM_STATISTICS = ("average", "percentile95", "percentile99", "max")
DB = "kv"
# RocksDB ticker -> (TiKV metric name, `type` label).
TICKER_METRICS = {
    "rocksdb.bytes.read": ("tikv_engine_flow_bytes", "bytes_read"),
    "rocksdb.bytes.written": ("tikv_engine_flow_bytes", "bytes_written"),
    "rocksdb.number.keys.read": ("tikv_engine_flow_bytes", "keys_read"),
    "rocksdb.number.keys.written": ("tikv_engine_flow_bytes", "keys_written"),
    "rocksdb.db.iter.bytes.read": ("tikv_engine_flow_bytes", "iter_bytes_read"),
    "rocksdb.wal.bytes": ("tikv_engine_flow_bytes", "wal_file_bytes"),
    "rocksdb.compact.read.bytes": ("tikv_engine_compaction_flow_bytes", "bytes_read"),
    "rocksdb.compact.write.bytes": ("tikv_engine_compaction_flow_bytes", "bytes_written"),
    "rocksdb.block.cache.hit": ("tikv_engine_cache_efficiency", "block_cache_hit"),
    "rocksdb.block.cache.miss": ("tikv_engine_cache_efficiency", "block_cache_miss"),
    "rocksdb.block.cache.data.hit": ("tikv_engine_cache_efficiency", "block_cache_data_hit"),
    "rocksdb.block.cache.data.miss": ("tikv_engine_cache_efficiency", "block_cache_data_miss"),
    "rocksdb.memtable.hit": ("tikv_engine_memtable_efficiency", "memtable_hit"),
    "rocksdb.memtable.miss": ("tikv_engine_memtable_efficiency", "memtable_miss"),
    "rocksdb.l0.hit": ("tikv_engine_get_served", "get_hit_l0"),
    "rocksdb.l1.hit": ("tikv_engine_get_served", "get_hit_l1"),
    "rocksdb.l2andup.hit": ("tikv_engine_get_served", "get_hit_l2_and_up"),
    "rocksdb.number.db.seek": ("tikv_engine_locate", "number_db_seek"),
    "rocksdb.number.db.next": ("tikv_engine_locate", "number_db_next"),
    "rocksdb.number.db.prev": ("tikv_engine_locate", "number_db_prev"),
    "rocksdb.wal.synced": ("tikv_engine_wal_file_synced", ""),
    "rocksdb.stall.micros": ("tikv_engine_stall_micro_seconds", ""),
}
# RocksDB histogram, in microseconds -> (TiKV metric name, prefix of the `type` label).
HISTOGRAM_METRICS = {
    "rocksdb.db.get.micros": ("tikv_engine_get_micro_seconds", "get"),
    "rocksdb.db.write.micros": ("tikv_engine_write_micro_seconds", "write"),
    "rocksdb.db.seek.micros": ("tikv_engine_seek_micro_seconds", "seek"),
    "rocksdb.compaction.times.micros": ("tikv_engine_compaction_time", "compaction_time"),
    "rocksdb.db.write.stall": ("tikv_engine_write_stall", "write_stall"),
}
_LEVEL_0, _PENDING = "rocksdb.num-files-at-level0", "rocksdb.estimate-pending-compaction-bytes"
PROPERTIES = {
    "rocksdb.num-immutable-mem-table": "tikv_engine_num_immutable_mem_table",
    _PENDING: "tikv_engine_pending_compaction_bytes",
    "rocksdb.block-cache-usage": "tikv_engine_block_cache_size_bytes",
    "rocksdb.estimate-num-keys": "tikv_engine_estimate_num_keys",
}
_LINE = re.compile(r"^(\S+)(?: P50 : \S+ P95 : (\S+) P99 : (\S+) P100 : (\S+))? COUNT : (\d+)(?: SUM : (\d+))?$", re.M)


class RocksDbMetrics:
    def __init__(self, metrics: Registry, storage: Storage, flow: FlowControl, nominal: NominalData) -> None:
        self._storage = storage
        self._flow = flow
        self._nominal = nominal
        self._counts: dict[str, Counter] = {}
        self._times: dict[str, tuple[Gauge, ...]] = {}
        families: dict[str, MetricFamily[Counter]] = {}
        for ticker, (name, kind) in TICKER_METRICS.items():
            labels = (DB, kind) if kind else (DB,)
            if name not in families:
                families[name] = metrics.counter(name, "Counted by RocksDB.", ("db", "type")[: len(labels)])
            self._counts[ticker] = families[name].labels(*labels)
        for histogram, (name, kind) in HISTOGRAM_METRICS.items():
            times = metrics.gauge(name, "Microseconds, measured by RocksDB.", ("db", "type"))
            self._times[histogram] = tuple(times.labels(DB, f"{kind}_{part}") for part in HISTOGRAM_STATISTICS)
        self._properties = {
            key: metrics.gauge(name, "A RocksDB property.", ("db", "cf")).labels(DB, "default")
            for key, name in PROPERTIES.items()
        }
        files = metrics.gauge("tikv_engine_num_files_at_level", "SST files at each level.", ("db", "cf", "level"))
        self._properties |= {
            f"rocksdb.num-files-at-level{level}": files.labels(DB, "default", level) for level in range(LEVELS)
        }

        level0 = metrics.gauge("tikv_scheduler_l0_avg", "SST files at level 0, which slow writes down.", ("cf",))
        self._level0_gauge = level0.labels("default")
        self._allowed_flow = metrics.gauge("tikv_scheduler_throttle_flow", "Bytes per second, or 0 for no limit.")

    def update(self) -> None:
        counted = {_LEVEL_0: self._flow.level0_files, _PENDING: self._flow.pending_bytes}
        if self._nominal.region_bytes:
            counted["rocksdb.block-cache-usage"] = self._nominal.cache_bytes
        for key, gauge in self._properties.items():
            gauge.set(max(self._storage.int_property(key), counted.get(key, 0)))
        self._level0_gauge.set(self._properties[_LEVEL_0].value)
        self._allowed_flow.labels().set(self._flow.allowed_flow)
        for name, p95, p99, most, count, total in _LINE.findall(self._storage.statistics()):
            if name in self._counts:
                self._counts[name].value = int(count)
            elif name in self._times:
                average = int(total) / int(count) if int(count) else 0.0
                for gauge, value in zip(self._times[name], (average, p95, p99, most), strict=True):
                    gauge.set(float(value))
