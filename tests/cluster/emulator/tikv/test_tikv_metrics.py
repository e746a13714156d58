"""Checks a store's TiKV-compatible metrics after a known sequence of requests."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

import pytest
from one_store import OneStore, play

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.tikv.pd_metrics import register_pd_metrics
from drillyard.emulator.tikv.raft_metrics import STATUSES, RegionMetrics
from drillyard.emulator.tikv.rocksdb_metrics import RocksDbMetrics
from drillyard.emulator.tikv.thread_metrics import ThreadMetrics
from drillyard.emulator.tikv.throttling import FlowControl
from drillyard.wire import kvrpcpb, metapb
from drillyard.wire.rpc import RpcError
from drillyard.wire.services import TIKV

REQUESTS = "tikv_storage_engine_async_request"


def values(registry: Registry) -> dict[str, float]:
    page = registry.render().decode()
    return {name: float(value) for name, value in re.findall(r"^([^#\s]\S*(?: \S*\})?) (\S+)$", page, re.M)}


async def put(store: OneStore, key: bytes, **context: object) -> kvrpcpb.RawPutResponse:
    return await store.ask(TIKV.RawPut, kvrpcpb.RawPutRequest(key=key, value=b"v" * 1000), **context)


def test_known_series_start_at_zero(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        found = values(store.registry)
        for name in (
            'tikv_storage_command_total{type="raw_put"}',
            'tikv_storage_command_total{type="acquire_pessimistic_lock"}',
            'tikv_grpc_msg_fail_total{type="kv_prewrite"}',
            f'{REQUESTS}_total{{type="write",status="all"}}',
            f'{REQUESTS}_total{{type="snapshot",status="err_not_leader"}}',
            f'{REQUESTS}_duration_seconds_count{{type="write"}}',
            'tikv_scheduler_stage_total{type="prewrite",stage="error"}',
            'tikv_channel_full_total{type="normal"}',
        ):
            assert found[name] == 0

    play(scenario, tmp_path / "data")


def test_commands_writes_and_reads_are_counted(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        for number in range(3):
            await put(store, b"k%d" % number)
        for _ in range(2):
            await store.ask(TIKV.RawGet, kvrpcpb.RawGetRequest(key=b"k1"))
        outdated = await put(store, b"k", region_epoch=metapb.RegionEpoch(version=9, conf_ver=1))
        assert outdated.region_error.HasField("epoch_not_match")
        found = values(store.registry)
        assert found['tikv_storage_command_total{type="raw_put"}'] == 4
        assert found['tikv_storage_command_total{type="raw_get"}'] == 2
        counted = {status: found[f'{REQUESTS}_total{{type="write",status="{status}"}}'] for status in STATUSES.values()}
        assert counted == {**dict.fromkeys(STATUSES.values(), 0), "err_epoch_not_match": 1}
        assert found[f'{REQUESTS}_total{{type="write",status="all"}}'] == 4
        assert found[f'{REQUESTS}_total{{type="write",status="success"}}'] == 3
        assert found[f'{REQUESTS}_duration_seconds_count{{type="write"}}'] == 3
        assert found[f'{REQUESTS}_total{{type="snapshot",status="success"}}'] == 2
        whole = found[f'{REQUESTS}_duration_seconds_sum{{type="write"}}']
        assert found["tikv_raftstore_commit_log_duration_seconds_count"] == 3  # sequential writes are not batched
        assert 0 < found["tikv_raftstore_commit_log_duration_seconds_sum"] <= whole
        assert found["tikv_raftstore_apply_log_duration_seconds_count"] >= 3
        assert found['tikv_raftstore_raft_process_duration_secs_count{type="ready"}'] >= 3
        # this test runs no Raft ticks
        assert found['tikv_raftstore_raft_process_duration_secs_count{type="tick"}'] == 0

    play(scenario, tmp_path / "data")


def test_a_message_without_an_answer_is_a_failure(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        with pytest.raises(RpcError):
            await store.ask(TIKV.RawPut, kvrpcpb.RawPutRequest(key=b"k", value=b"v"), cluster_id=99)
        found = values(store.registry)
        assert found['tikv_grpc_msg_fail_total{type="raw_put"}'] == 1
        assert found['tikv_storage_command_total{type="raw_put"}'] == 0

    play(scenario, tmp_path / "data")


def test_rocksdb_metrics_are_read_on_scrape(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        registry = Registry()
        rocksdb = RocksDbMetrics(
            registry, store.engine.storage, FlowControl(store.engine.storage), store.engine.nominal
        )
        await put(store, b"first")  # ensures that the election's writes have been synced
        rocksdb.update()
        before, synced = values(registry), 'tikv_engine_wal_file_synced{db="kv"}'
        for number in range(5):
            await put(store, b"k%d" % number)
        assert (
            values(registry)['tikv_engine_wal_file_synced{db="kv"}'] == before['tikv_engine_wal_file_synced{db="kv"}']
        )
        rocksdb.update()
        found = values(registry)
        written = 'tikv_engine_flow_bytes{db="kv",type="wal_file_bytes"}'
        # 1 KB per put, written to both the Raft log and the data
        assert 10_000 < found[written] - before[written] < 20_000
        assert found[synced] - before[synced] == 5
        assert found['tikv_engine_write_micro_seconds{db="kv",type="write_max"}'] > 0
        assert found['tikv_engine_write_stall{db="kv",type="write_stall_max"}'] == 0
        assert found['tikv_engine_estimate_num_keys{db="kv",cf="default"}'] >= 5
        assert found['tikv_engine_num_files_at_level{db="kv",cf="default",level="0"}'] == 0
        assert found['tikv_scheduler_l0_avg{cf="default"}'] == 0

    play(scenario, tmp_path / "data")


@pytest.mark.skipif(sys.platform != "linux", reason="the times are Linux's")
def test_the_event_loop_is_listed_as_the_raft_store() -> None:
    registry = Registry()
    ThreadMetrics(registry)
    assert values(registry)[f'tikv_thread_cpu_seconds_total{{name="raftstore_0",tid="{os.getpid()}"}}'] > 0


def test_regions_are_counted_when_they_are_measured_and_reported(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        registry = Registry()
        regions = RegionMetrics(registry, store.engine)
        regions.record_size(3 << 20, 1000)
        regions.record_heartbeat(store.region.id)
        regions.record_heartbeat(99)  # a region that is no longer on this store
        found = values(registry)
        assert found['tikv_raftstore_region_size_bucket{le="2097152"}'] == 0
        assert found['tikv_raftstore_region_size_bucket{le="4194304"}'] == 1
        assert found["tikv_raftstore_region_keys_sum"] == 1000
        assert found['tikv_pd_heartbeat_message_total{type="send"}'] == 2
        assert found['tikv_raftstore_log_lag_bucket{le="2"}'] == found["tikv_raftstore_log_lag_count"] == 1

    play(scenario, tmp_path / "data")


def test_answers_of_pd() -> None:
    registry = Registry()
    answered = register_pd_metrics(registry)
    answered("GetRegionByID", 0.25)
    found = values(registry)
    assert found['tikv_pd_request_duration_seconds_sum{type="get_region_by_id"}'] == 0.25
    assert found['tikv_pd_request_duration_seconds_count{type="store_heartbeat"}'] == 0
