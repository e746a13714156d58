"""What PD's clients can rely on while members are killed, paused and restarted, on virtual time."""

from __future__ import annotations

import asyncio
from pathlib import Path

from drillyard.wire import pdpb
from drillyard.wire.rpc import RpcError
from drillyard.wire.services import PD
from tests.support.fake_stores import stamps_of
from tests.support.virtual_pds import V1, VirtualPds, on_virtual_pds
from tests.support.waiting import until_async


def test_timestamps_grow_and_ids_are_unique_over_the_deaths_of_leaders(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        asker, allocator = servers.client(), servers.client()
        given: list[tuple[int, int]] = []
        ids: list[int] = []
        is_over = asyncio.Event()

        async def ask() -> None:
            async for first, last in stamps_of(asker, 7):
                given.append((first, last))
                if is_over.is_set():
                    return

        async def allocate() -> None:
            while not is_over.is_set():
                try:
                    ids.append((await allocator.call(PD.AllocID, pdpb.AllocIDRequest(), repeat=False)).id)
                except RpcError:
                    allocator.leader_port = 0

        async def more(what: str) -> None:
            stamps, taken = len(given) + 50, len(ids) + 50
            await until_async(lambda: len(given) > stamps and len(ids) > taken, what)

        askers = [asyncio.create_task(ask()), asyncio.create_task(allocate())]
        for _ in range(2):
            await more("answers")
            leader = await servers.wait_for_leader()
            await servers.kill(leader)
            await servers.wait_for_leader()
            await servers.start(leader)
        await more("answers after the last death")
        is_over.set()
        await asyncio.gather(*askers)
        asker.close()
        allocator.close()
        flat = [edge for pair in given for edge in pair]
        assert flat == sorted(flat)
        assert len(set(flat)) == len(flat)
        assert len(set(ids)) == len(ids)

    on_virtual_pds(tmp_path, steps)


def test_a_resumed_leader_serves_no_stale_timestamps(tmp_path: Path) -> None:
    """Requests queue in the paused leader's socket while another member takes over.

    On resuming, it must reject them.
    """

    async def steps(servers: VirtualPds) -> None:
        old = await servers.wait_for_leader()
        client = servers.client()
        await client.find_leader()
        channel = servers.channel(old)
        async with channel.open(PD.Tso) as stream:
            request = pdpb.TsoRequest(header=client.header(), count=1)
            await stream.send(request)
            assert await stream.recv() is not None
            await servers.pause(old)
            await stream.send(request)
            others = [place for place in range(3) if place != old]
            await servers.wait_for_leader(*others, among=others)
            client.leader_port = 0
            del client.channels[servers.client_ports[old]]
            newest = await anext(aiter(stamps_of(client, 1)))
            await servers.resume(old)
            try:
                answer = await stream.recv()
            except RpcError:
                answer = None
        if answer is not None:
            assert (answer.timestamp.physical << 18) + answer.timestamp.logical > newest[1]
        channel.close()
        client.close()

    on_virtual_pds(tmp_path, steps)


def test_stores_go_on_with_the_next_leader(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        stores = servers.fake_stores()
        await stores.pd.find_leader()
        await stores.join()
        stores.start()
        await until_async(stores.has_three_voters, "three voters")
        leader = await servers.wait_for_leader()
        await servers.kill(leader)
        place = (leader + 1) % 3

        async def is_whole() -> bool:
            shown = await servers.ask(place, f"{V1}/stores")
            region = await servers.ask(place, f"{V1}/region/key/k")
            return (
                bool(shown and region)
                and [each["store"]["state_name"] for each in shown["stores"]] == ["Up"] * 3
                and region["leader"].get("store_id") == stores.stores[0].id
            )

        await until_async(is_whole, "three stores Up and the region's leader known")
        expected = {name: number != leader for number, name in enumerate(servers.names)}

        async def is_told() -> bool:
            return {each["name"]: each["health"] for each in await servers.ask(place, f"{V1}/health") or ()} == expected

        await until_async(is_told, "only the killed member is unhealthy")
        assert not stores.errors
        await stores.close()

    on_virtual_pds(tmp_path, steps)


def test_requests_fail_fast_without_a_quorum(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        await servers.kill(*(place for place in range(3) if place != leader))

        client = servers.client()
        client.leader_port = servers.client_ports[leader]

        async def is_refused() -> bool:
            try:
                await client.call(PD.GetGCSafePoint, pdpb.GetGCSafePointRequest(), repeat=False)
            except RpcError:
                return True
            return False

        await until_async(is_refused, "a refusal")
        client.close()

        async def has_no_leader() -> bool:
            return await servers.get(leader, f"{V1}/stores") == (503, "text/plain; charset=utf-8", b"no leader\n")

        await until_async(has_no_leader, "the member reports that there is no leader", timeout_s=20)
        assert await servers.get(leader, "/health") == (503, "text/plain; charset=utf-8", b'{"health":"false"}')
        await servers.start((leader + 1) % 3)
        await servers.wait_for_leader()

    on_virtual_pds(tmp_path, steps)


def test_a_follower_does_not_hang_on_a_dead_or_stopped_leader(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        follower = (leader + 1) % 3
        await servers.pause(leader)
        status, content_type, body = await servers.get(follower, f"{V1}/members")
        await servers.resume(leader)
        assert (status, content_type) in ((500, "text/plain; charset=utf-8"), (503, "text/plain; charset=utf-8"))
        assert body in (b"[PD:apiutil:ErrRedirect]redirect failed\n", b"no leader\n")
        await servers.wait_for_leader()

    on_virtual_pds(tmp_path, steps)


def test_a_member_that_was_away_for_long_catches_up_by_a_snapshot(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        away = (leader + 1) % 3
        await servers.kill(away)
        stores = servers.fake_stores()
        await stores.pd.find_leader()
        await stores.join()
        for turn in range(26):
            requests = [
                stores.pd.call(PD.UpdateGCSafePoint, pdpb.UpdateGCSafePointRequest(safe_point=turn * 100 + place))
                for place in range(100)
            ]
            await asyncio.gather(*requests)
        await servers.start(away)
        await until_async(lambda: "installed a snapshot" in servers.log(away).read_text(), "a snapshot", timeout_s=20)
        await servers.kill(leader)
        assert await servers.wait_for_leader() != leader
        safe_points = await servers.ask(away, f"{V1}/gc/safepoint")
        assert safe_points["gc_safe_point"] == 2599

    on_virtual_pds(tmp_path, steps)


def test_one_member_alone(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        assert await servers.wait_for_leader() == 0
        await servers.kill(0)
        await servers.start()
        assert await servers.wait_for_leader() == 0

    on_virtual_pds(tmp_path, steps, members=1)
