"""The errors that PD returns for invalid gRPC requests, on virtual time."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from drillyard.wire import drillpb, metapb, pdpb
from drillyard.wire.rpc import Channel, RpcError, Status
from drillyard.wire.services import HEALTH, MEMBERS, PD
from tests.support.virtual_pds import HOST, VirtualPds, on_virtual_pds
from tests.support.waiting import until_async


def test_errors_for_invalid_requests(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        client = servers.client()
        await client.find_leader()
        leader = client.channels[client.leader_port]
        follower = next(channel for port, channel in client.channels.items() if port != client.leader_port)
        header, wrong = client.header(), pdpb.RequestHeader(cluster_id=1)

        async def refused(channel: Channel, method: object, request: object) -> tuple[Status, str]:
            with pytest.raises(RpcError) as caught:
                await channel.unary(method, request, timeout_s=5)  # type: ignore[arg-type, type-var]
            return caught.value.status, caught.value.message

        mismatch = (Status.FAILED_PRECONDITION, f"mismatch cluster id, need {client.cluster_id} but got 1")
        assert await refused(leader, PD.AllocID, pdpb.AllocIDRequest(header=wrong)) == mismatch
        assert await refused(follower, PD.AllocID, pdpb.AllocIDRequest(header=header)) == (
            Status.UNAVAILABLE,
            "not leader",
        )
        answer = await leader.unary(PD.GetMembers, pdpb.GetMembersRequest(header=wrong))
        assert (len(answer.members), answer.header.cluster_id) == (3, client.cluster_id)
        assert (await follower.unary(PD.GetMembers, pdpb.GetMembersRequest())).leader == answer.leader
        unborn = await leader.unary(PD.GetStore, pdpb.GetStoreRequest(header=header, store_id=1))
        assert (unborn.header.error.type, unborn.header.error.message) == (
            pdpb.NOT_BOOTSTRAPPED,
            "cluster is not bootstrapped",
        )
        stores = servers.fake_stores()
        stores.pd.leader_port, stores.pd.cluster_id = client.leader_port, client.cluster_id
        await stores.join()
        again = pdpb.BootstrapRequest(header=header, store=stores.stores[0], region=stores.region)
        assert (await leader.unary(PD.Bootstrap, again)).header.error.type == pdpb.ALREADY_BOOTSTRAPPED
        unknown = await leader.unary(PD.GetStore, pdpb.GetStoreRequest(header=header, store_id=9999))
        assert unknown.header.error.message == "invalid store ID 9999, not found"
        stats = pdpb.StoreStats(store_id=9999)
        beat = await leader.unary(PD.StoreHeartbeat, pdpb.StoreHeartbeatRequest(header=header, stats=stats))
        assert beat.header.error.message == "store 9999 not found"
        nowhere = await leader.unary(PD.GetRegionByID, pdpb.GetRegionByIDRequest(header=header, region_id=99))
        assert not nowhere.HasField("region")
        assert not nowhere.HasField("header") or not nowhere.header.HasField("error")
        none = await leader.unary(PD.GetOperator, pdpb.GetOperatorRequest(header=header, region_id=4))
        assert (none.header.error.type, none.header.error.message) == (pdpb.REGION_NOT_FOUND, "Not Found")
        config = await leader.unary(PD.GetClusterConfig, pdpb.GetClusterConfigRequest(header=header))
        assert config.cluster == metapb.Cluster(id=client.cluster_id, max_peer_count=3)
        assert (await follower.unary(HEALTH.Check, HEALTH.Check.request())).status == 1
        assert (await leader.unary(PD.GetClusterInfo, pdpb.GetClusterInfoRequest())).serviceModes == [pdpb.PD_SVC_MODE]
        await stores.close()
        client.close()

    on_virtual_pds(tmp_path, steps)


def test_streams_refuse_what_calls_refuse(tmp_path: Path) -> None:
    async def ending(channel: Channel, count: int, cluster_id: int) -> tuple[Status, str]:
        header = pdpb.RequestHeader(cluster_id=cluster_id)
        return await end_of(channel, PD.Tso, pdpb.TsoRequest(header=header, count=count))

    async def end_of(channel: Channel, method: Any, request: Any) -> tuple[Status, str]:
        """Send one request on a stream, and return the error status and message that close it."""
        try:
            async with channel.open(method) as stream:
                await stream.send(request)
                await stream.recv()
        except RpcError as error:
            return error.status, error.message
        raise AssertionError("the stream should have failed")

    async def steps(servers: VirtualPds) -> None:
        client = servers.client()
        await client.find_leader()
        leader = client.channels[client.leader_port]
        follower = next(channel for port, channel in client.channels.items() if port != client.leader_port)
        assert (await ending(leader, 1, 1))[0] is Status.FAILED_PRECONDITION
        status, message = await ending(follower, 1, client.cluster_id)
        assert status is Status.UNKNOWN
        assert "is not leader" in message
        assert "count should be positive" in (await ending(leader, 0, client.cluster_id))[1]
        assert "count should be less" in (await ending(leader, 1 << 18, client.cluster_id))[1]
        beat = pdpb.RegionHeartbeatRequest(header=client.header())
        assert await end_of(follower, PD.RegionHeartbeat, beat) == (Status.UNAVAILABLE, "not leader")
        client.close()

    on_virtual_pds(tmp_path, steps)


def test_stale_epochs_are_rejected(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        stores = servers.fake_stores()
        await stores.pd.find_leader()
        await stores.join()
        stores.start()
        await until_async(stores.has_three_voters, "three voters")
        old = stores.heartbeat()
        old.region.region_epoch.conf_ver = 2
        async with stores.pd.channels[stores.pd.leader_port].open(PD.RegionHeartbeat) as stream:
            await stream.send(old)
            answer = await stream.recv()
            while answer is not None and not answer.header.HasField("error"):
                answer = await stream.recv()
            assert answer is not None
            assert answer.header.error.message.startswith("region is stale")
        await stores.close()

    on_virtual_pds(tmp_path, steps)


def test_invalid_heartbeats_are_rejected_without_closing_the_stream(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        stores = servers.fake_stores()
        await stores.pd.find_leader()
        await stores.join()
        nobody, nothing, alone, backwards = (stores.heartbeat() for _ in range(4))
        nobody.leader.id = 0
        nothing.region.id = 0
        del alone.region.peers[:]
        backwards.region.start_key, backwards.region.end_key = b"z", b"a"
        said: list[str] = []
        async with stores.pd.channels[stores.pd.leader_port].open(PD.RegionHeartbeat) as stream:
            for request in (nobody, nothing, alone, backwards):
                await stream.send(request)
            while len(said) < 4:
                answer = await stream.recv()
                assert answer is not None
                if answer.header.HasField("error"):
                    said.append(answer.header.error.message)
            stranger = stores.heartbeat()
            stranger.leader.store_id = 9999
            await stream.send(stranger)
            with pytest.raises(RpcError, match="invalid store ID 9999, not found"):
                await end_of_stream(stream)
        assert said == [
            "invalid request leader",
            "invalid request region",
            "invalid region, zero region peer count",
            "invalid region, its end key is not after its start key",
        ]
        await stores.close()

    async def end_of_stream(stream: Any) -> None:
        while await stream.recv() is not None:
            pass

    on_virtual_pds(tmp_path, steps)


def test_introductions_from_another_cluster_are_rejected(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        channel = Channel(HOST, servers.peer_ports[0])
        with pytest.raises(RpcError) as caught:
            await channel.unary(MEMBERS.Introduce, drillpb.IntroduceRequest(group_id=5), timeout_s=5)
        assert caught.value.status is Status.FAILED_PRECONDITION

    on_virtual_pds(tmp_path, steps)
