"""PD members as processes: crashes, exit codes, flags, data directories and third-party clients."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from drillyard.emulator.host.storage import Batch, Storage
from drillyard.wire import metapb, pdpb
from drillyard.wire.services import PD
from tests.support.fake_stores import FakeStores, PdClient, stamps_of
from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until_async

V1 = "/pd/api/v1"


@pytest.fixture
def shared(fresh: PdProcesses) -> Iterator[PdProcesses]:
    """The three members that this file's tests share. Members that a test has stopped are restarted after it."""
    yield fresh
    for place in {0, 1, 2} - set(fresh.processes):
        fresh.start(place)
    fresh.wait_until_whole()


def fake_stores(servers: PdProcesses) -> FakeStores:
    return FakeStores(servers.client_ports, [f"127.0.0.1:3{place}160" for place in range(3)])


def test_nothing_is_lost_when_all_members_die_at_once(servers: PdProcesses) -> None:
    async def before() -> tuple[int, int, int]:
        stores = fake_stores(servers)
        await stores.pd.find_leader()
        await stores.join()
        stores.start()
        await until_async(stores.has_three_voters, "three voters")
        await until_async(
            lambda: (
                b'"learner' not in servers.get(0, f"{V1}/regions")[2].lower()
                and servers.told(0, f"{V1}/cluster/status")["is_initialized"]
            ),
            "PD has heard of them",
        )
        request = pdpb.UpdateGCSafePointRequest(safe_point=77)
        assert (await stores.pd.call(PD.UpdateGCSafePoint, request)).new_safe_point == 77
        last_id = (await stores.pd.call(PD.AllocID, pdpb.AllocIDRequest())).id
        _, last = await anext(aiter(stamps_of(stores.pd, 1)))
        await stores.close()
        return stores.pd.cluster_id, last_id, last

    async def after() -> tuple[int, int, int]:
        client = PdClient(servers.client_ports)
        await client.find_leader()
        assert (await client.call(PD.IsBootstrapped, pdpb.IsBootstrappedRequest())).bootstrapped
        assert (await client.call(PD.GetGCSafePoint, pdpb.GetGCSafePointRequest())).safe_point == 77
        stores = (await client.call(PD.GetAllStores, pdpb.GetAllStoresRequest())).stores
        assert [store.address for store in stores] == [f"127.0.0.1:3{place}160" for place in range(3)]
        region = (await client.call(PD.GetRegion, pdpb.GetRegionRequest(region_key=b"k"))).region
        assert [peer.role for peer in region.peers] == [metapb.Voter] * 3
        next_id = (await client.call(PD.AllocID, pdpb.AllocIDRequest())).id
        first, _ = await anext(aiter(stamps_of(client, 1)))
        client.close()
        return client.cluster_id, next_id, first

    cluster_id, last_id, last = asyncio.run(before())
    servers.kill(0, 1, 2)
    servers.start()
    servers.wait_for_leader()
    came_back = asyncio.run(after())
    assert came_back[0] == cluster_id
    assert came_back[1] > last_id
    assert came_back[2] > last


def test_a_clean_stop(shared: PdProcesses) -> None:
    assert [shared.terminate(place) for place in range(3)] == [0, 0, 0]
    shared.start()
    shared.wait_for_leader()


def test_a_member_that_lost_its_data_directory_is_refused(shared: PdProcesses) -> None:
    leader = shared.wait_for_leader()
    lost = (leader + 1) % 3
    shared.kill(lost)
    # keep the real directory for later tests
    code, said = shared.run_to_its_end(lost, data_dir=str(shared.home / "empty"))
    assert code == 1
    assert "has already been part of this cluster with another data directory" in said


def test_a_lost_data_directory_is_noticed_before_the_member_votes(servers: PdProcesses) -> None:
    """After a full outage, two members restart. The one that lost its data must not vote for the other."""
    leader = servers.wait_for_leader()
    lost, other = (leader + 1) % 3, (leader + 2) % 3
    servers.kill(0, 1, 2)
    shutil.rmtree(servers.home / servers.names[lost])
    servers.start(lost)
    servers.start(other)
    assert servers.processes.pop(lost).wait(timeout=20) == 1
    assert servers.get(other, f"{V1}/leader")[0] in (0, 503)
    servers.start(leader)
    servers.wait_for_leader()


def test_flags_of_another_member_do_not_open_a_data_directory(shared: PdProcesses) -> None:
    shared.kill(2)
    other = shared.initial_cluster.rpartition(",")[0]
    code, said = shared.run_to_its_end(
        2, initial_cluster=f"{other},pdx=http://127.0.0.1:1,{shared.names[2]}=" + url(shared)
    )
    assert code == 1
    assert "use the member's original --name, --initial-cluster and peer URLs" in said


def url(servers: PdProcesses) -> str:
    return f"http://127.0.0.1:{servers.peer_ports[2]}"


def test_a_different_initial_cluster_is_rejected(shared: PdProcesses) -> None:
    shared.kill(2)
    code, said = shared.run_to_its_end(
        2,
        initial_cluster=f"{shared.initial_cluster},more=http://127.0.0.1:1",
        data_dir=str(shared.home / "elsewhere"),
    )
    assert code == 1
    assert "was started with a different --initial-cluster" in said


def test_a_data_directory_of_somebody_else_is_left_alone(tmp_path: Path) -> None:
    servers = PdProcesses(tmp_path)
    foreign = tmp_path / "foreign"
    foreign.mkdir()
    (foreign / "letters").write_text("dear")
    code, said = servers.run_to_its_end(0, data_dir=str(foreign))
    assert code == 1
    assert "is not an emulated member's data directory" in said
    assert [each.name for each in foreign.iterdir()] == ["letters"]


@pytest.mark.parametrize(
    ("key", "words"),
    [
        (b"pd/identity", "cannot decode the member identity record"),
        (b"pd/snapshot", "cannot decode the snapshot of PD's state"),
    ],
)
def test_a_corrupt_record_stops_the_member_with_a_clear_error(tmp_path: Path, key: bytes, words: str) -> None:
    servers = PdProcesses(tmp_path, members=1)
    storage = Storage.open(tmp_path / "pd0", "pd")
    batch = Batch()
    batch.put(key, b"\xff\xff garbage")
    storage.write(batch)
    storage.close()
    code, said = servers.run_to_its_end(0)
    assert code == 1
    assert "is corrupted" in said
    assert words in said


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"name": "stranger"}, "has no member stranger"),
        ({"client_urls": "127.0.0.1:2379"}, "use a single URL such as"),
        ({"client_urls": "https://127.0.0.1:2379"}, "use https:// for all of them"),
        ({"peer_urls": "http://127.0.0.1:1"}, "use the same URL in both flags"),
        ({"initial_cluster": "pd0"}, "use the format"),
        ({"initial_cluster": "pd0=http://127.0.0.1:1,pd0=http://127.0.0.1:2"}, "twice"),
        ({"nonsense": "1"}, "unknown flag --nonsense"),
    ],
)
def test_bad_flags_are_named(tmp_path: Path, changes: dict[str, str], words: str) -> None:
    code, said = PdProcesses(tmp_path).run_to_its_end(0, **changes)
    assert code == 2
    assert words in said


def test_unknown_keys_of_the_configuration_are_named(tmp_path: Path) -> None:
    servers = PdProcesses(tmp_path)
    (tmp_path / "pd.toml").write_text("tick-intervall = '1s'\n")
    code, said = servers.run_to_its_end(0)
    assert code == 2
    assert "unknown key tick-intervall, did you mean tick-interval?" in said


def test_malformed_messages(shared: PdProcesses) -> None:
    leader = shared.wait_for_leader()
    channel = grpc.insecure_channel(f"127.0.0.1:{shared.client_ports[leader]}")
    call = channel.unary_unary("/pdpb.PD/GetStore")
    with pytest.raises(grpc.RpcError) as caught:
        call(b"\xff\xff\xff\xff", timeout=5)
    assert caught.value.code() is grpc.StatusCode.INTERNAL
    with pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary("/pdpb.PD/Nonsense")(b"", timeout=5)
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
    channel.close()
    assert shared.get(leader, f"{V1}/ping")[0] == 200


def test_the_calls_of_an_official_client(servers: PdProcesses) -> None:
    """Run tikv-python's PD client with two regions, one dead endpoint and a leader failover."""
    from tikv._backoff import Backoff
    from tikv._region import RegionCache
    from tikv._sync._pd import PDClient
    from tikv._sync._transport import Transport

    async def fill() -> FakeStores:
        stores = fake_stores(servers)
        await stores.pd.find_leader()
        await stores.join()
        left, right = stores.heartbeat(), stores.heartbeat()
        for beat in (left, right):
            beat.region.region_epoch.version = 2
        left.region.end_key = right.region.start_key = b"m"
        right.region.id = (await stores.pd.call(PD.AllocID, pdpb.AllocIDRequest())).id
        async with stores.pd.channels[stores.pd.leader_port].open(PD.RegionHeartbeat) as stream:
            await stream.send(left)
            await stream.send(right)
            leader = servers.client_ports.index(stores.pd.leader_port)
            await until_async(lambda: servers.told(leader, f"{V1}/regions/count")["count"] == 2, "two regions")
        await stores.close()
        return stores

    stores = asyncio.run(fill())
    endpoints = ["127.0.0.1:1", *(f"127.0.0.1:{port}" for port in servers.client_ports)]
    client = PDClient(endpoints, Transport(), RegionCache())
    for _ in range(2):
        assert client.region(b"a", Backoff(20)).end == b"m"
        assert client.region(b"m", Backoff(20)).start == b"m"
        assert client.region_by_end(b"m", Backoff(20)).end == b"m"
        assert [each.start for each in client.scan_regions(b"", b"", 10, Backoff(20))] == [b"", b"m"]
        assert client.store_address(stores.stores[0].id, Backoff(20)) == "127.0.0.1:30160"
        if len(servers.processes) == 3:
            servers.kill(servers.wait_for_leader())
