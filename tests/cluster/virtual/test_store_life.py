"""A store under a fake PD: failover, snapshots, PD's scheduling steps and a full disk."""

from drillyard.emulator.host.standard_host import DISK_BYTES
from drillyard.model.deployment import Operation
from drillyard.wire import kvrpcpb, metapb, pdpb
from drillyard.wire.services import TIKV
from tests.support.tikv_members import kind_of
from tests.support.virtual_stores import call, on_virtual_stores
from tests.support.waiting import until_async


async def put(stores, key, value):
    await stores.ask_leader(TIKV.RawPut, key=key, value=value)


async def get(stores, key):
    return (await stores.ask_leader(TIKV.RawGet, key=key)).value


def test_a_killed_leader_is_replaced_and_comes_back(tmp_path):
    async def steps(stores):
        await stores.start_all()
        await put(stores, b"before", b"1")
        killed = stores.leader()
        await stores.act(Operation.KILL, killed)
        await put(stores, b"meanwhile", b"2")
        assert stores.leader() != killed
        await stores.act(Operation.START, killed)
        await until_async(lambda: not stores.pd.mind.reports[-1].pending_peers, "no peer is pending")
        assert await get(stores, b"before") == b"1"
        assert await get(stores, b"meanwhile") == b"2"

    on_virtual_stores(tmp_path, steps)


def test_a_new_peer_catches_up_by_a_snapshot_of_many_parts(tmp_path):
    async def steps(stores):
        await stores.start_alone("tikv0")
        place = stores.place()
        for number in range(8):
            pairs = [kvrpcpb.KvPair(key=b"k%02d-%03d" % (number, item), value=b"v" * 1000) for item in range(200)]
            request = kvrpcpb.RawBatchPutRequest(context=place.context(), pairs=pairs)
            assert not (await call(place.address, TIKV.RawBatchPut, request)).HasField("region_error")
        large = kvrpcpb.RawPutRequest(context=place.context(), key=b"large", value=b"x" * (3 << 20))
        assert not (await call(place.address, TIKV.RawPut, large)).HasField("region_error")
        stores.pd.mind.wanted_voters = 3
        await stores.act(Operation.START, "tikv1", "tikv2")
        await stores.wait_replicated()
        await stores.act(Operation.KILL, "tikv0")
        assert len(await get(stores, b"large")) == 3 << 20
        place = stores.place()
        scan = kvrpcpb.RawScanRequest(context=place.context(), start_key=b"k", end_key=b"l", limit=5000, key_only=True)
        assert len((await call(place.address, TIKV.RawScan, scan)).kvs) == 1600

    on_virtual_stores(tmp_path, steps)


def test_the_stream_follows_the_leader_of_pd(tmp_path):
    async def steps(stores):
        await stores.start_all()
        mind = stores.pd.mind
        reports = len(mind.reports)
        stores.pd.lead(1)
        await until_async(lambda: len(mind.reports) > reports, "the region is reported to the new leader")
        stores.kill_pd(0)
        await put(stores, b"k", b"v")
        mind.beats.clear()
        await until_async(lambda: len(mind.beats) == 3, "the new leader has a heartbeat from every store")

    on_virtual_stores(tmp_path, steps)


def queue(stores, **step):
    """Make PD send this step to the region's leader at the next heartbeat."""
    place, mind = stores.place(), stores.pd.mind
    mind.queued.append(
        pdpb.RegionHeartbeatResponse(
            header=pdpb.ResponseHeader(cluster_id=mind.cluster_id),
            region_id=place.region.id,
            region_epoch=place.region.region_epoch,
            target_peer=place.leader,
            **step,
        )
    )


def test_scheduling_steps_are_applied_once_or_rejected(tmp_path):
    async def steps(stores):
        await stores.start_all()
        place, leader = stores.place(), stores.leader()
        target = next(peer for peer in place.region.peers if peer.id != place.leader.id)
        queue(stores, merge={"target": metapb.Region(id=99)})
        await until_async(
            lambda: "the target region 99 is not on this store" in stores.log_text(leader), "the merge is declined"
        )
        for _ in range(2):
            queue(stores, transfer_leader={"peer": target})
        await until_async(lambda: stores.place().leader.id == target.id, "leadership is transferred")
        assert stores.place().region == place.region
        await put(stores, b"k", b"v")

    on_virtual_stores(tmp_path, steps)


async def restart_with_reserve(stores, reserve):
    """Start one store, write a key, and restart the store with this `storage.reserve-space`."""
    await stores.start_alone("tikv0")
    await put(stores, b"k", b"v")
    stores.configure({"storage.reserve-space": reserve})
    await stores.act(Operation.RESTART, "tikv0")
    assert await get(stores, b"k") == b"v"


def test_a_disk_that_is_almost_full_takes_no_new_transactions(tmp_path):
    async def steps(stores):
        await restart_with_reserve(stores, f"{int(DISK_BYTES * 1.4)}B")
        place = stores.place()

        async def ask(method, request):
            request.context.CopyFrom(place.context())
            answer = await call(place.address, method, request)
            return kind_of(answer.region_error) if answer.HasField("region_error") else ""

        mutation = kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=b"t", value=b"v")
        prewrite = kvrpcpb.PrewriteRequest(mutations=[mutation], primary_lock=b"t", start_version=9, lock_ttl=9)
        assert await ask(TIKV.KvPrewrite, prewrite) == "disk_full"
        assert await ask(TIKV.KvBatchRollback, kvrpcpb.BatchRollbackRequest(start_version=9, keys=[b"t"])) == ""
        assert await ask(TIKV.RawDelete, kvrpcpb.RawDeleteRequest(key=b"k")) == ""
        assert await ask(TIKV.KvDeleteRange, kvrpcpb.DeleteRangeRequest(start_key=b"a", end_key=b"b")) == ""

    on_virtual_stores(tmp_path, steps)


def test_a_store_with_little_room_says_so_before_it_breaks(tmp_path):
    async def steps(stores):
        await restart_with_reserve(stores, "100PiB")
        assert await get(stores, b"k") == b"v"
        place = stores.place()
        request = kvrpcpb.RawPutRequest(context=place.context(), key=b"k", value=b"w")
        answer = await call(place.address, TIKV.RawPut, request)
        assert kind_of(answer.region_error) == "disk_full"
        assert list(answer.region_error.disk_full.store_id) == [place.leader.store_id]
        request.context.region_epoch.version += 1
        answer = await call(place.address, TIKV.RawPut, request)
        assert kind_of(answer.region_error) == "epoch_not_match"
        assert await get(stores, b"k") == b"v"

    on_virtual_stores(tmp_path, steps)
