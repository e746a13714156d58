"""etcd's interface on three members: whoever is asked, and whoever leads next, the answers are one history."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any

from drillyard.wire import etcdserverpb as pb
from drillyard.wire.etcdserverpb_services import KV, LEASE, MAINTENANCE, WATCH
from drillyard.wire.rpc import Channel, RpcError
from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until_async

DIGITS = {"key": b"0", "range_end": b":"}  # PD has keys of its own, which change with its leader


class Members:
    def __init__(self, servers: PdProcesses) -> None:
        self.servers = servers
        self.channels = [Channel("127.0.0.1", port) for port in servers.client_ports]

    async def ask(self, place: int, method: Any, timeout_s: float = 20, **fields: Any) -> Any:
        return await self.channels[place].unary(method, method.request(**fields), timeout_s=timeout_s)

    async def hashes(self) -> set[tuple[int, int]]:
        """Revision and hash of all keys, of each member that runs."""
        answers = [await self.ask(place, MAINTENANCE.HashKV) for place in self.servers.processes]
        return {(each.header.revision, each.hash) for each in answers}


def run(servers: PdProcesses, work: Callable[[Members], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        members = Members(servers)
        try:
            await work(members)
        finally:
            for channel in members.channels:
                channel.close()

    asyncio.run(main())


def test_what_one_member_has_taken_all_others_read(servers: PdProcesses) -> None:
    async def work(members: Members) -> None:
        for number in range(30):
            written = await members.ask(number % 3, KV.Put, key=b"k", value=b"%d" % number)
            read = await members.ask((number + 1) % 3, KV.Range, key=b"k")
            assert (read.kvs[0].value, read.kvs[0].mod_revision) == (b"%d" % number, written.header.revision)
            same = await members.ask(number % 3, KV.Range, key=b"k", serializable=True)
            assert same.kvs == read.kvs, "who has answered a write has applied it"

    run(servers, work)


def test_nothing_is_lost_or_done_twice_when_leaders_are_killed(servers: PdProcesses) -> None:
    async def work(members: Members) -> None:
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
            leader = await asyncio.to_thread(servers.wait_for_leader)
            count = len(acknowledged)
            await until_async(lambda count=count: len(acknowledged) > count + 50, "writes")
            servers.kill(leader)
            count = len(acknowledged)
            await until_async(
                lambda count=count: len(acknowledged) > count + 50, "writes through the others", timeout_s=60
            )
            servers.start(leader)
        is_over.set()
        await asyncio.gather(*writing)
        found = await members.ask(0, KV.Range, **DIGITS)
        assert acknowledged <= {each.key for each in found.kvs}
        assert [each.key for each in found.kvs if each.key in acknowledged and each.version != 1] == []
        await until_async(lambda: _are_same(members), "the same keys on all members")

    run(servers, work)


async def _are_same(members: Members) -> bool:
    try:
        return len(await members.hashes()) == 1
    except RpcError:
        return False


def test_all_is_there_after_a_restart(servers: PdProcesses) -> None:
    """Beyond the snapshot that is taken on the way, with what was compacted and deleted."""

    async def fill(members: Members) -> None:
        await members.ask(0, LEASE.LeaseGrant, ID=7, TTL=1000)
        for first in range(0, 1200, 100):
            keys = [b"%04d" % number for number in range(first, first + 100)]
            await asyncio.gather(*(members.ask(0, KV.Put, key=key, value=key, lease=7) for key in keys))
        await members.ask(1, KV.DeleteRange, key=b"0100", range_end=b"0200")
        now = (await members.ask(2, KV.Range, key=b"x")).header.revision
        await members.ask(2, KV.Compact, revision=now - 20)
        before.append(await members.ask(0, KV.Range, **DIGITS))

    async def look(members: Members) -> None:
        after = await members.ask(1, KV.Range, **DIGITS)
        assert after.kvs == before[0].kvs
        lease = await members.ask(1, LEASE.LeaseTimeToLive, ID=7, keys=True)
        assert (lease.grantedTTL, len(lease.keys)) == (1000, 1100)
        await until_async(lambda: _are_same(members), "the same keys on all members")

    before: list[Any] = []
    run(servers, fill)
    servers.kill(0, 1, 2)
    servers.start()
    servers.wait_for_leader()
    run(servers, look)


def test_a_lease_ends_by_itself_and_never_early(servers: PdProcesses) -> None:
    async def work(members: Members) -> None:
        granted = await members.ask(1, LEASE.LeaseGrant, TTL=3)
        await members.ask(1, KV.Put, key=b"k", lease=granted.ID)
        renewed_at = time.monotonic()
        async with members.channels[2].open(LEASE.LeaseKeepAlive) as stream:
            for _ in range(3):
                await asyncio.sleep(0.5)
                renewed_at = time.monotonic()
                await stream.send(pb.LeaseKeepAliveRequest(ID=granted.ID))
                assert (await stream.recv()).TTL == 3

        async def is_gone() -> bool:
            return not (await members.ask(0, KV.Range, key=b"k")).count

        await until_async(is_gone, "the key has ended with its lease")
        assert time.monotonic() - renewed_at >= 3
        assert (await members.ask(0, LEASE.LeaseTimeToLive, ID=granted.ID)).TTL == -1

    run(servers, work)


def test_a_new_leader_gives_leases_their_time_again(servers: PdProcesses) -> None:
    async def work(members: Members) -> None:
        leader = servers.wait_for_leader()
        other = (leader + 1) % 3
        await members.ask(leader, LEASE.LeaseGrant, ID=7, TTL=600)
        await asyncio.sleep(1.5)
        assert (await members.ask(other, LEASE.LeaseTimeToLive, ID=7)).TTL < 600
        servers.kill(leader)
        assert (await members.ask(other, LEASE.LeaseTimeToLive, ID=7)).TTL >= 600

    run(servers, work)


def test_a_watch_goes_on_through_a_change_of_leaders(servers: PdProcesses) -> None:
    async def work(members: Members) -> None:
        leader = servers.wait_for_leader()
        place = (leader + 1) % 3
        async with members.channels[place].open(WATCH.Watch) as stream:
            create = pb.WatchCreateRequest(key=b"k", start_revision=1)
            await stream.send(pb.WatchRequest(create_request=create))
            assert (await stream.recv()).created
            seen: list[bytes] = []
            for number in range(20):
                if number == 10:
                    servers.kill(leader)
                await members.ask(place, KV.Put, key=b"k", value=b"%d" % number)
                async with asyncio.timeout(20):
                    seen += [event.kv.value for event in (await stream.recv()).events]
            assert seen == [b"%d" % number for number in range(20)]

    run(servers, work)


def test_without_a_quorum_members_say_so(servers: PdProcesses) -> None:
    async def work(members: Members) -> None:
        await members.ask(0, KV.Put, key=b"k", value=b"v")
        servers.kill(1, 2)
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

    run(servers, work)
