"""Tests on virtual time that PD's etcd API is consistent across members and leader changes."""

from __future__ import annotations

import asyncio
import base64
from pathlib import Path

import pytest

from drillyard.wire import etcdserverpb as pb
from drillyard.wire.etcdserverpb_services import KV, LEASE, WATCH
from drillyard.wire.rpc import RpcError
from tests.support import etcd_story
from tests.support.etcd_members import DIGITS, Members
from tests.support.virtual_pds import HOST, VirtualPds, on_virtual_pds
from tests.support.waiting import until_async


def test_a_write_is_visible_on_all_members(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        members = Members(servers.client_ports, HOST)
        for number in range(30):
            written = await members.ask(number % 3, KV.Put, key=b"k", value=b"%d" % number)
            read = await members.ask((number + 1) % 3, KV.Range, key=b"k")
            assert (read.kvs[0].value, read.kvs[0].mod_revision) == (b"%d" % number, written.header.revision)
            same = await members.ask(number % 3, KV.Range, key=b"k", serializable=True)
            assert same.kvs == read.kvs, "a member must apply a write before acknowledging it"

    on_virtual_pds(tmp_path, steps)


def test_nothing_is_lost_or_done_twice_when_leaders_are_killed(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        members = Members(servers.client_ports, HOST)
        acknowledged: set[bytes] = set()
        is_over = asyncio.Event()

        async def write(place: int) -> None:
            number = 0
            while not is_over.is_set():
                key = b"%d/%05d" % (place, number)
                number += 1
                try:
                    await members.ask(place, KV.Put, key=key)
                    acknowledged.add(key)
                except RpcError:
                    await asyncio.sleep(0.05)

        writing = [asyncio.create_task(write(place)) for place in range(3)]
        for _ in range(2):
            leader = await servers.wait_for_leader()
            count = len(acknowledged)
            await until_async(lambda count=count: len(acknowledged) > count + 50, "writes")
            await servers.kill(leader)
            count = len(acknowledged)
            await until_async(
                lambda count=count: len(acknowledged) > count + 50, "writes through the others", timeout_s=60
            )
            await servers.start(leader)
        is_over.set()
        await asyncio.gather(*writing)
        found = await members.ask(0, KV.Range, **DIGITS)
        assert acknowledged <= {each.key for each in found.kvs}
        assert [each.key for each in found.kvs if each.key in acknowledged and each.version != 1] == []
        await until_async(members.have_same_keys, "the same keys on all members")

    on_virtual_pds(tmp_path, steps)


def test_a_lease_ends_by_itself_and_never_early(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        members = Members(servers.client_ports, HOST)
        granted = await members.ask(1, LEASE.LeaseGrant, TTL=3)
        await members.ask(1, KV.Put, key=b"k", lease=granted.ID)
        renewed_at = asyncio.get_running_loop().time()
        async with members.channels[2].open(LEASE.LeaseKeepAlive) as stream:
            for _ in range(3):
                await asyncio.sleep(0.5)
                renewed_at = asyncio.get_running_loop().time()
                await stream.send(pb.LeaseKeepAliveRequest(ID=granted.ID))
                assert (await stream.recv()).TTL == 3

        async def is_gone() -> bool:
            return not (await members.ask(0, KV.Range, key=b"k")).count

        await until_async(is_gone, "the key expires with its lease")
        assert asyncio.get_running_loop().time() - renewed_at >= 3
        assert (await members.ask(0, LEASE.LeaseTimeToLive, ID=granted.ID)).TTL == -1

    on_virtual_pds(tmp_path, steps)


def test_a_new_leader_resets_lease_ttls(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        members = Members(servers.client_ports, HOST)
        leader = await servers.wait_for_leader()
        other = (leader + 1) % 3
        await members.ask(leader, LEASE.LeaseGrant, ID=7, TTL=600)
        await asyncio.sleep(1.5)
        assert (await members.ask(other, LEASE.LeaseTimeToLive, ID=7)).TTL < 600
        await servers.kill(leader)
        assert (await members.ask(other, LEASE.LeaseTimeToLive, ID=7)).TTL >= 600

    on_virtual_pds(tmp_path, steps)


def test_a_watch_goes_on_through_a_change_of_leaders(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        members = Members(servers.client_ports, HOST)
        leader = await servers.wait_for_leader()
        place = (leader + 1) % 3
        async with members.channels[place].open(WATCH.Watch) as stream:
            create = pb.WatchCreateRequest(key=b"k", start_revision=1)
            await stream.send(pb.WatchRequest(create_request=create))
            assert (await stream.recv()).created
            seen: list[bytes] = []
            for number in range(20):
                if number == 10:
                    await servers.kill(leader)
                await members.ask(place, KV.Put, key=b"k", value=b"%d" % number)
                async with asyncio.timeout(20):
                    seen += [event.kv.value for event in (await stream.recv()).events]
            assert seen == [b"%d" % number for number in range(20)]

    on_virtual_pds(tmp_path, steps)


def test_members_return_errors_without_a_quorum(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        members = Members(servers.client_ports, HOST)
        await members.ask(0, KV.Put, key=b"k", value=b"v")
        await servers.kill(1, 2)
        stale = await members.ask(0, KV.Range, key=b"k", serializable=True)
        assert stale.kvs[0].value == b"v"
        answers = await asyncio.gather(
            members.ask(0, KV.Range, key=b"k"), members.ask(0, KV.Put, key=b"k"), return_exceptions=True
        )
        assert [str(each) for each in answers] == [
            "UNAVAILABLE: etcdserver: request timed out",
            "UNAVAILABLE: etcdserver: request timed out",
        ] or [str(each) for each in answers] == [
            "UNAVAILABLE: etcdserver: request timed out",
            "UNAVAILABLE: etcdserver: request timed out, possibly due to previous leader failure",
        ]

    on_virtual_pds(tmp_path, steps)


def put(size: int) -> dict[str, str]:
    return {"key": "Yg==", "value": base64.b64encode(b"x" * size).decode()}


def test_a_value_of_20_mb_is_replicated(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        assert (await servers.send(1, "POST", "/v3/kv/put", put(20_000_000)))[0] == 200
        (found,) = (await Members(servers.client_ports, HOST).ask(2, KV.Range, 60, key=b"b")).kvs
        assert len(found.value) == found.value.count(b"x") == 20_000_000

    on_virtual_pds(tmp_path, steps, config='election-interval = "10s"')


def test_the_request_size_limit_is_configurable(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        answers = [await servers.send(0, "POST", "/v3/kv/put", put(size)) for size in (2_999_000, 3_100_000, 4_000_000)]
        assert [(status, body.get("error")) for status, body in answers] == [  # as a real PD 8.1 responds
            (200, None),
            (400, "etcdserver: request is too large"),
            (429, "grpc: received message larger than max (4000008 vs. 3524288)"),
        ]

    on_virtual_pds(tmp_path, steps, members=1, config="max-request-bytes = 3000000")


@pytest.mark.parametrize("whom", ["the only member", "a member that does not lead"])
def test_requests_are_answered_as_by_a_real_etcd(tmp_path: Path, whom: str) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        told = await etcd_story.Teller(servers.channel((leader + 1) % len(servers.names))).tell()
        assert not (wrong := etcd_story.unlike(told)), "\n".join(wrong)

    # The empty configuration gives PD's default timings, which determine the shortest lease.
    on_virtual_pds(tmp_path, steps, members=1 if whom == "the only member" else 3, config="")
