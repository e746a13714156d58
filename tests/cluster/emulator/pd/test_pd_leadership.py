"""Tests that a PD leader allocates IDs and timestamps only from committed ranges, and only while it is the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.pd.consensus import PdRaftNode
from drillyard.emulator.pd.leadership import (
    STORE_STREAM_CAPACITY,
    MemberContext,
    PdLeadership,
    StoreHeartbeatStream,
    WallClock,
    begin_leadership,
)
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config import CurrentSettings, PdOptions
from drillyard.emulator.placement.coordinator import LeaderCandidate
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import UndeterminedOutcome
from drillyard.emulator.raft.types import RaftNotLeader
from drillyard.wire import drillpb, metapb, pdpb


class Agreement:
    """A fake consensus layer that applies commands immediately, or fails them once `is_lost` is set."""

    def __init__(self) -> None:
        self.cluster = ClusterState()
        self.term = 1
        self.leader = 1
        self.is_lost = False
        self.commands: list[str] = []

    def submit(self, command: drillpb.PdCommand) -> asyncio.Future[CommandOutcome]:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[CommandOutcome] = loop.create_future()
        self.commands.append(command.WhichOneof("kind") or "")
        if self.is_lost:
            answer.set_exception(UndeterminedOutcome("lost"))
        else:
            loop.call_soon(answer.set_result, self.cluster.apply(command.SerializeToString()))
        return answer

    async def confirm_leadership(self, *, reads_state: bool = True) -> None:
        await asyncio.sleep(0)
        if self.is_lost:
            raise RaftNotLeader(2)


def with_lead(work: Callable[[PdLeadership, Agreement], Awaitable[None]], clock: WallClock | None = None) -> None:
    options = PdOptions("pd0", "", "", "", "", "", "")

    async def scenario() -> None:
        agreement = Agreement()
        consensus = cast(PdRaftNode, agreement)
        now = clock or WallClock(lambda: 1_000_000 * 10**6)
        start = await begin_leadership(consensus, now, LeaderCandidate(1, 7))
        lead = PdLeadership(consensus, MemberContext(CurrentSettings(options, dict), now, Logger(2, "fatal")), start)
        try:
            await work(lead, agreement)
        finally:
            lead.end()

    asyncio.run(scenario())


def test_ids_start_at_one_and_come_in_windows() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        assert await lead.allocate_ids(3) == [1, 2, 3]
        rest = await lead.allocate_ids(2500)
        assert rest == list(range(4, 2504))
        assert agreement.cluster.ids_end > 2504
        assert agreement.commands.count("allot_ids") >= 2

    with_lead(work)


def test_a_non_adjacent_id_range_discards_the_old_range() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        agreement.cluster.ids_end = 5001  # another leader reserved a range in between
        ids = await lead.allocate_ids(2000)
        assert len(set(ids)) == 2000
        assert not [each for each in ids if 1001 <= each < 5001]

    with_lead(work)


def test_no_id_without_agreement() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        agreement.is_lost = True
        with pytest.raises(UndeterminedOutcome):
            await lead.allocate_ids(1001)
        assert lead.coordinator.allocate_id() == 0

    with_lead(work)


def test_no_timestamp_once_the_lead_is_lost() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        assert await lead.allocate_timestamp(1)
        agreement.is_lost = True
        with pytest.raises(RaftNotLeader):
            await lead.allocate_timestamp(1)

    with_lead(work)


def test_an_ended_term_grants_nothing_after_reelection() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        lead.end()
        with pytest.raises(RaftNotLeader):
            await lead.allocate_timestamp(1)
        with pytest.raises(RaftNotLeader):
            await lead.allocate_ids(1)

    with_lead(work)


class Turns:
    """Fails a loop that never yields to the event loop, which would otherwise hang the test."""

    def __init__(self) -> None:
        self._left = 100

    def counted(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def counting(*given: Any) -> Any:
            self._left -= 1
            assert self._left, "the loop is spinning without yielding"
            return call(*given)

        return counting


@pytest.mark.parametrize("ends", [False, True])
def test_a_committed_but_unapplied_id_range_is_awaited(monkeypatch: pytest.MonkeyPatch, ends: bool) -> None:
    """A request at this exact moment must yield to the event loop, and must fail if leadership is lost meanwhile."""

    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        await lead.allocate_ids(950)  # triggers reservation of the next range
        while lead.coordinator.allocate_id():
            pass
        monkeypatch.setattr(lead, "flush_output", Turns().counted(lead.flush_output))
        waiting = asyncio.create_task(lead.allocate_ids(1))
        if ends:
            lead.end()
            with pytest.raises(RaftNotLeader):
                await waiting
        else:
            assert await waiting == [1001]

    with_lead(work)


def test_losing_leadership_fails_a_pending_id_request(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        while lead.coordinator.allocate_id():
            pass
        monkeypatch.setattr(lead, "flush_output", Turns().counted(lead.flush_output))
        waiting = asyncio.create_task(lead.allocate_ids(1))
        await asyncio.sleep(0)  # the reservation is now in flight
        lead.end()
        with pytest.raises(RaftNotLeader):
            await waiting

    with_lead(work)


def test_a_committed_but_unapplied_timestamp_bound_is_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms = 1_000_000

    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        nonlocal now_ms
        now_ms += 60_000
        raise_bound = lead._extend_tso_bound
        monkeypatch.setattr(lead, "_extend_tso_bound", Turns().counted(raise_bound))
        first, second = (
            asyncio.create_task(lead.allocate_timestamp(1)),
            asyncio.create_task(_later(lead.allocate_timestamp(1))),
        )
        stamps = [await first, await second]
        assert len({(each.physical, each.logical) for each in stamps}) == 2

    async def _later(asked: Awaitable[Any]) -> Any:
        await asyncio.sleep(0)  # so that leadership is confirmed just as the first request's bound is committed
        return await asked

    with_lead(work, WallClock(lambda: now_ms * 10**6))


def test_the_bound_rises_before_it_is_passed() -> None:
    now_ms = 1_000_000

    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        nonlocal now_ms
        for _ in range(200):
            stamp = await lead.allocate_timestamp(1)
            assert stamp.physical < agreement.cluster.bound_ms
            now_ms += 97
        assert 5 <= agreement.commands.count("raise_bound_ms") <= 20

    with_lead(work, WallClock(lambda: now_ms * 10**6))


def test_cancelling_one_waiter_does_not_cancel_others() -> None:
    """Two requests wait for the same ID range, and one of them is cancelled."""

    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        settle: list[Any] = []

        def submit(command: drillpb.PdCommand) -> asyncio.Future[CommandOutcome]:
            answer: asyncio.Future[CommandOutcome] = asyncio.get_running_loop().create_future()
            outcome = agreement.cluster.apply(command.SerializeToString())
            settle.append(lambda: answer.set_result(outcome))
            return answer

        await lead.allocate_ids(890)
        agreement.submit = submit  # type: ignore[method-assign]
        first = asyncio.create_task(lead.allocate_ids(200))
        second = asyncio.create_task(lead.allocate_ids(200))
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.sleep(0)
        for call in settle:
            call()
        assert len(await second) == 200

    with_lead(work)


def heartbeat(term: int, conf_ver: int = 1, leader: int = 5) -> pdpb.RegionHeartbeatRequest:
    region = metapb.Region(
        id=4,
        region_epoch=metapb.RegionEpoch(version=1, conf_ver=conf_ver),
        peers=[metapb.Peer(id=5, store_id=1), metapb.Peer(id=6, store_id=2)],
    )
    peer = next(each for each in region.peers if each.id == leader)
    return pdpb.RegionHeartbeatRequest(region=region, leader=peer, term=term)


def bound(lead: PdLeadership) -> StoreHeartbeatStream:
    """Return a heartbeat stream that is bound to both stores."""
    store_stream = StoreHeartbeatStream()
    for store_id in (1, 2):
        lead.bind_stream(store_id, store_stream)
        assert store_stream.queue.get_nowait() == pdpb.RegionHeartbeatResponse(header=pdpb.ResponseHeader(cluster_id=7))
    return store_stream


def test_the_queue_for_a_stalled_store_is_bounded() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        agreement.submit(drillpb.PdCommand(bootstrap=drillpb.PdBootstrap(store=metapb.Store(id=1, address="a"))))
        store_stream = bound(lead)
        lead.on_region_heartbeat(heartbeat(7, leader=6))
        for _ in range(STORE_STREAM_CAPACITY + 1):
            lead.on_region_heartbeat(heartbeat(6))
            for _ in range(5):  # allow time for a log commit
                await asyncio.sleep(0)
        assert store_stream.queue.qsize() == STORE_STREAM_CAPACITY
        assert lead.events.messages["a", 1, "push", "ok"] == STORE_STREAM_CAPACITY
        assert lead.events.messages["a", 1, "push", "err"] == 1

    with_lead(work)


def test_a_deposed_leader_of_a_region_is_not_believed() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        store_stream = bound(lead)
        for request in (heartbeat(6), heartbeat(7, leader=6), heartbeat(6)):
            lead.on_region_heartbeat(request)
            await asyncio.sleep(0.01)
        meta = agreement.cluster.regions.get(4)
        assert meta is not None
        leader = lead.heartbeat_cache.leader_of(meta)
        assert leader is not None
        assert leader.id == 6
        assert store_stream.queue.get_nowait().header.error.message.startswith("region is stale")

    with_lead(work)


def test_a_meta_goes_through_the_log_only_when_it_changed() -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        store_stream = bound(lead)
        for request in (heartbeat(6), heartbeat(6), heartbeat(6, conf_ver=2), heartbeat(6, conf_ver=1)):
            lead.on_region_heartbeat(request)
            await asyncio.sleep(0.01)
        assert agreement.commands.count("put_region") == 2
        assert store_stream.queue.qsize() == 1

    with_lead(work)


def test_store_heartbeats_are_persisted_periodically() -> None:
    now_ns = 10**18

    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        nonlocal now_ns
        first = drillpb.PdBootstrap(store=metapb.Store(id=1, address="a"), region=heartbeat(1).region)
        agreement.submit(drillpb.PdCommand(bootstrap=first))
        store = agreement.cluster.stores[1]
        assert lead.store_state(store) == "Down"
        for _ in range(21):
            assert lead.on_store_heartbeat(pdpb.StoreStats(store_id=1)) is None
            now_ns += 10**9
        assert 3 <= agreement.commands.count("store_beat") <= 5
        assert lead.store_state(store) == "Up"
        now_ns += 20 * 10**9
        assert lead.store_state(store) == "Disconnected"

    with_lead(work, WallClock(lambda: now_ns))


def test_a_placement_crash_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(lead: PdLeadership, agreement: Agreement) -> None:
        alarm = asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: alarm.set_result(context["exception"]))
        broken = KeyError("gone")

        def break_down(now_ns: int) -> bool:
            raise broken

        monkeypatch.setattr(lead.coordinator, "tick", break_down)
        lead._tick_soon.set()
        async with asyncio.timeout(10):
            assert await alarm is broken

    with_lead(work)
