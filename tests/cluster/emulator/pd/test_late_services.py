"""Tests that the PD services used by newer clients are consistent with each other and with the older APIs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from drillyard.wire import keyspacepb, meta_storagepb, pdpb, resource_manager
from drillyard.wire import pdpb_late as pb
from drillyard.wire.etcdserverpb_services import KV
from drillyard.wire.keyspacepb_services import KEYSPACE
from drillyard.wire.meta_storagepb_services import METASTORAGE
from drillyard.wire.pdpb_late_services import LATEPD
from drillyard.wire.resource_manager_services import RESOURCEMANAGER
from drillyard.wire.rpc import Channel, RpcError, Status
from drillyard.wire.services import HEALTH, PD
from tests.support.pd_processes import PdProcesses

SAFE_POINT = b"/tidb/store/gcworker/saved_safe_point"
LATE = 1 << 62  # after every timestamp of the test


class Leader:
    def __init__(self, servers: PdProcesses) -> None:
        place = servers.wait_for_leader()
        self.channel = Channel("127.0.0.1", servers.client_ports[place])
        self.cluster_id = 0

    async def ask(self, method: Any, **fields: Any) -> Any:
        request = method.request(**fields)
        if "header" in request.DESCRIPTOR.fields_by_name and method is not PD.GetMembers:
            request.header.cluster_id = self.cluster_id
        return await self.channel.unary(method, request, timeout_s=20)


def run(servers: PdProcesses, work: Callable[[Leader], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        leader = Leader(servers)
        try:
            leader.cluster_id = (await leader.ask(PD.GetMembers)).header.cluster_id
            await asyncio.wait_for(work(leader), 60)
        finally:
            leader.channel.close()

    asyncio.run(main())


def test_old_and_new_gc_apis_are_consistent(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        await pd.ask(LATEPD.SetGCBarrier, barrier_id="backup", barrier_ts=500, ttl_seconds=1000)
        lowest = await pd.ask(PD.UpdateServiceGCSafePoint, service_id=b"cdc", TTL=1000, safe_point=700)
        assert lowest.min_safe_point == 0, "GC has not run yet"

        moved = await pd.ask(LATEPD.AdvanceTxnSafePoint, target=900)
        assert (moved.old_txn_safe_point, moved.new_txn_safe_point) == (0, 500)
        assert "backup" in moved.blocker_description
        assert (await pd.ask(KV.Range, key=SAFE_POINT)).kvs[0].value == b"500", "older clients read this key"

        late = await pd.ask(LATEPD.AdvanceGCSafePoint, target=600)
        assert late.header.error.message, "GC must not pass the transaction safe point"
        await pd.ask(LATEPD.AdvanceGCSafePoint, target=400)
        assert (await pd.ask(PD.GetGCSafePoint)).safe_point == 400

        state = (await pd.ask(LATEPD.GetGCState)).gc_state
        assert (state.txn_safe_point, state.gc_safe_point) == (500, 400)
        assert [(each.barrier_id, each.barrier_ts) for each in state.gc_barriers] == [("backup", 500), ("cdc", 700)]
        await pd.ask(LATEPD.DeleteGCBarrier, barrier_id="backup")
        assert (await pd.ask(LATEPD.AdvanceTxnSafePoint, target=900)).new_txn_safe_point == 700
        everything = await pd.ask(LATEPD.GetAllKeyspacesGCStates)
        assert [each.txn_safe_point for each in everything.gc_states] == [700, 0]

    run(whole, work)


def test_regions_are_found_by_key_and_id(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        async with pd.channel.open(LATEPD.QueryRegion) as stream:
            header = pdpb.RequestHeader(cluster_id=pd.cluster_id)
            await stream.send(pb.QueryRegionRequest(header=header, keys=[b"a", b"b"], prev_keys=[b"a"], ids=[99]))
            found = await stream.recv()
        region_id = found.key_id_map[0]
        assert region_id
        assert (list(found.key_id_map), list(found.prev_key_id_map)) == ([region_id] * 2, [0])
        assert found.regions_by_id[region_id].region.id == region_id
        assert found.regions_by_id[region_id].leader.store_id
        assert not found.regions_by_id[99].HasField("region")
        ranges = [pb.KeyRange(start_key=b"a", end_key=b"b"), pb.KeyRange(start_key=b"b", end_key=b"c")]
        scanned = await pd.ask(LATEPD.BatchScanRegions, ranges=ranges, limit=10, contain_all_key_range=True)
        assert [each.region.id for each in scanned.regions] == [region_id], "a region in both ranges should appear once"
        refused = await pd.ask(LATEPD.BatchScanRegions, ranges=ranges[::-1])
        assert refused.header.error.message == "invalid key range, ranges overlapped"

    run(whole, work)


def test_a_keyspace_is_made_over_http_and_seen_everywhere(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        async with pd.channel.open(KEYSPACE.WatchKeyspaces) as stream:
            header = pdpb.RequestHeader(cluster_id=pd.cluster_id)
            await stream.send(keyspacepb.WatchKeyspacesRequest(header=header))
            first = await stream.recv()
            assert [(each.id, each.name) for each in first.keyspaces] == [(0, "DEFAULT")]
            body = {"name": "tenant", "config": {"colour": "blue"}}
            status, made = await asyncio.to_thread(whole.send, 0, "POST", "/pd/api/v2/keyspaces", body)
            assert (status, made["id"], made["state"]) == (200, 1, "ENABLED")
            assert [each.name for each in (await stream.recv()).keyspaces] == ["tenant"]
        loaded = (await pd.ask(KEYSPACE.LoadKeyspace, name="tenant")).keyspace
        assert (loaded.id, dict(loaded.config)) == (1, {"colour": "blue"})
        await pd.ask(KEYSPACE.UpdateKeyspaceState, id=1, state=keyspacepb.DISABLED)
        every = (await pd.ask(KEYSPACE.GetAllKeyspaces)).keyspaces
        assert [(each.name, each.state) for each in every] == [
            ("DEFAULT", keyspacepb.ENABLED),
            ("tenant", keyspacepb.DISABLED),
        ]
        missing = await pd.ask(KEYSPACE.LoadKeyspace, name="nobody")
        assert missing.header.error.type == pdpb.ENTRY_NOT_FOUND

    run(whole, work)


def test_shared_configuration_is_stored_and_watched(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        put = [pb.GlobalConfigItem(name="a", value="1"), pb.GlobalConfigItem(name="b", value="2")]
        await pd.ask(LATEPD.StoreGlobalConfig, config_path="/shared", changes=put)
        loaded = await pd.ask(LATEPD.LoadGlobalConfig, config_path="/shared")
        assert [(each.name, each.payload) for each in loaded.items] == [("/shared/a", b"1"), ("/shared/b", b"2")]
        named = await pd.ask(LATEPD.LoadGlobalConfig, config_path="/shared", names=["b", "c"])
        assert [(each.name, each.payload, each.error.type) for each in named.items] == [
            ("b", b"2", pdpb.OK),
            ("c", b"", pdpb.GLOBAL_CONFIG_NOT_FOUND),
        ]
        async with pd.channel.open(LATEPD.WatchGlobalConfig) as stream:
            await stream.send(pb.WatchGlobalConfigRequest(config_path="/shared", revision=loaded.revision + 1))
            gone = [pb.GlobalConfigItem(name="a", kind=pb.DELETE)]
            await pd.ask(LATEPD.StoreGlobalConfig, config_path="/shared", changes=gone)
            change = (await stream.recv()).changes[0]
            assert (change.name, change.kind, change.payload) == ("/shared/a", pb.DELETE, b"1")

    run(whole, work)


def test_meta_storage_has_the_keys_of_etcd(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        first = await pd.ask(METASTORAGE.Put, key=b"meta/1", value=b"x")
        assert (await pd.ask(KV.Range, key=b"meta/1")).kvs[0].mod_revision == first.header.revision
        async with pd.channel.open(METASTORAGE.Watch) as stream:
            await stream.send(
                meta_storagepb.WatchRequest(
                    key=b"meta/", range_end=b"meta0", start_revision=first.header.revision, prev_kv=True
                )
            )
            assert (await stream.recv()).events[0].kv.value == b"x"
            await pd.ask(KV.Put, key=b"meta/1", value=b"y")
            event = (await stream.recv()).events[0]
            assert (event.kv.value, event.prev_kv.value) == (b"y", b"x")
        deleted = await pd.ask(METASTORAGE.Delete, key=b"meta/1", prev_kv=True)
        assert deleted.prev_kvs[0].value == b"y"
        assert (await pd.ask(METASTORAGE.Get, key=b"meta/1")).count == 0
        wrong = await pd.ask(METASTORAGE.Get, key=b"")
        assert wrong.header.error.message == "etcdserver: key is not provided"

    run(whole, work)


def test_the_resource_group_has_no_limit(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        groups = (await pd.ask(RESOURCEMANAGER.ListResourceGroups)).groups
        assert [each.name for each in groups] == ["default"]
        async with pd.channel.open(RESOURCEMANAGER.AcquireTokenBuckets) as stream:
            wanted = resource_manager.TokenBucketRequest(resource_group_name="default")
            wanted.ru_items.request_r_u.add(value=12345)
            await stream.send(resource_manager.TokenBucketsRequest(requests=[wanted]))
            granted = (await stream.recv()).responses[0].granted_r_u_tokens[0].granted_tokens
            assert (granted.tokens, granted.settings.burst_limit) == (12345, -1)
        with pytest.raises(RpcError) as refusal:
            await pd.ask(RESOURCEMANAGER.AddResourceGroup)
        assert refusal.value.status is Status.UNKNOWN  # it has no name

    run(whole, work)


def test_timestamps_that_others_leave(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        await pd.ask(LATEPD.SetExternalTimestamp, timestamp=5)
        assert (await pd.ask(LATEPD.GetExternalTimestamp)).timestamp == 5
        for wrong in (4, LATE):
            assert (await pd.ask(LATEPD.SetExternalTimestamp, timestamp=wrong)).header.error.message
        assert (await pd.ask(LATEPD.GetExternalTimestamp)).timestamp == 5
        assert not (await pd.ask(LATEPD.IsSnapshotRecovering)).marked
        assert (await pd.ask(HEALTH.Check)).status == 1

    run(whole, work)


def test_sync_regions_streams_all_regions(whole: PdProcesses) -> None:
    async def work(pd: Leader) -> None:
        async with pd.channel.open(LATEPD.SyncRegions) as stream:
            await stream.send(pb.SyncRegionRequest(header=pdpb.RequestHeader(cluster_id=pd.cluster_id)))
            first = await stream.recv()
        assert len(first.regions) == len(first.region_leaders) == len(first.region_stats) == 1

    run(whole, work)
