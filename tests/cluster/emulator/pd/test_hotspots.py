"""Tests when a peer becomes hot, stays hot and is dropped from the statistics."""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median

import pytest

from drillyard.emulator.placement import hotspots
from drillyard.emulator.placement.hotspots import READ, WRITE, HotPeerCache, TrafficReport
from drillyard.wire import metapb

SECOND = 10**9
MIB = 1 << 20


def region(region_id: int, *stores: int) -> metapb.Region:
    return metapb.Region(id=region_id, peers=[metapb.Peer(id=region_id * 10 + each, store_id=each) for each in stores])


class Writes:
    """Reports write traffic for one region on stores 1 to 3, and exposes the resulting hot peers."""

    def __init__(self) -> None:
        self.hot = HotPeerCache(WRITE)
        self.region = region(7, 1, 2, 3)
        self.now_s = 1000

    def report(self, rate: float, seconds: int = 60, *, leader: int = 1) -> None:
        self.now_s += seconds
        flow = TrafficReport(int(rate * seconds), 0, seconds, self.now_s * SECOND)
        for peer in self.region.peers:
            self.hot.on_heartbeat(self.region, metapb.Peer(store_id=leader), peer.store_id, flow)

    def degrees(self, hits: int = 0) -> dict[int, int]:
        return {store: peers[0].degree for store, peers in self.hot.hot_peers_by_store(hits).items() if peers}


def test_a_peer_is_hot_after_as_many_hot_minutes_as_are_asked_for() -> None:
    writes = Writes()
    for minute in range(1, 5):
        writes.report(2048)
        assert writes.degrees() == dict.fromkeys((1, 2, 3), minute)
        assert bool(writes.degrees(3)) is (minute >= 3)
    assert [peer.is_leader for peers in writes.hot.hot_peers_by_store(3).values() for peer in peers] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(("rate", "is_taken_in"), [(1023, False), (1024, True)])
def test_the_threshold(rate: float, is_taken_in: bool) -> None:
    writes = Writes()
    writes.report(rate)
    assert bool(writes.degrees()) is is_taken_in


def test_short_reports_add_up_to_a_minute_and_the_shortest_do_not_count() -> None:
    writes = Writes()
    for _ in range(5):
        writes.report(4096, seconds=10)
        writes.report(1 << 40, seconds=2)
    assert writes.degrees() == {}
    writes.report(4096, seconds=10)
    assert writes.degrees() == {1: 1, 2: 1, 3: 1}
    assert {peer.byte_rate for peers in writes.hot.hot_peers_by_store(0).values() for peer in peers} == {4096}


def test_one_burst_does_not_raise_the_reported_load() -> None:
    writes = Writes()
    for rate in (2048, 2048, 1 << 30, 2048, 2048):
        writes.report(rate)
    assert {peer.byte_rate for peers in writes.hot.hot_peers_by_store(0).values() for peer in peers} == {2048}


def test_a_peer_cools_down_and_is_forgotten() -> None:
    writes = Writes()
    for _ in range(4):
        writes.report(2048)
    writes.report(0)
    assert writes.degrees() == {}  # hidden while it is cooling down
    writes.report(2048)
    assert writes.degrees() == {1: 4, 2: 4, 3: 4}
    writes.report(0)
    writes.report(0)
    writes.report(2048)
    assert writes.degrees() == {1: 1, 2: 1, 3: 1}  # the count restarts


def test_removed_and_silent_peers_are_dropped() -> None:
    writes = Writes()
    writes.report(2048)
    moved = region(7, 1, 2)
    writes.hot.prune({7: moved}.get, writes.now_s * SECOND)
    assert set(writes.degrees()) == {1, 2}
    writes.hot.prune({7: moved}.get, (writes.now_s + 181) * SECOND)
    assert writes.degrees() == {}
    writes.report(2048)
    writes.hot.prune(lambda region_id: None, writes.now_s * SECOND)
    assert writes.degrees() == {}


def test_among_many_hot_peers_only_those_near_the_top_are_taken_in() -> None:
    hot, now_ns = HotPeerCache(WRITE), 10**12
    for region_id in range(1, 61):
        hot.on_heartbeat(region(region_id, 1), metapb.Peer(store_id=1), 1, TrafficReport(60 * MIB, 0, 60, now_ns))
    hot.on_heartbeat(region(100, 1), metapb.Peer(store_id=1), 1, TrafficReport(60 * MIB // 2, 0, 60, now_ns))
    hot.on_heartbeat(region(101, 1), metapb.Peer(store_id=1), 1, TrafficReport(60 * MIB, 0, 60, now_ns))
    taken = {peer.region_id for peer in hot.hot_peers_by_store(0)[1]}
    assert 100 not in taken
    assert 101 in taken


def test_reads_are_looked_at_six_times_as_often() -> None:
    hot = HotPeerCache(READ)
    for look in range(1, 19):
        hot.on_heartbeat(region(7, 1), metapb.Peer(store_id=1), 1, TrafficReport(0, 2000, 10, look * 10 * SECOND))
        assert bool(hot.hot_peers_by_store(3)[1]) is (look >= 18)


def test_the_threshold_is_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 1,000 hot peers on a store, recomputing the threshold for every report would block PD for seconds."""
    medians = 0

    def counted(rates: Iterable[float]) -> float:
        nonlocal medians
        medians += 1
        return median(rates)

    monkeypatch.setattr(hotspots, "median", counted)
    hot, leader = HotPeerCache(WRITE), metapb.Peer(store_id=1)
    for minute in (1, 2):
        for region_id in range(1, 1001):
            flow = TrafficReport(60 * MIB, 0, 60, minute * 60 * SECOND)
            hot.on_heartbeat(region(region_id, 1), leader, 1, flow)
    assert medians < 10_000
    hot.on_heartbeat(region(1001, 1), leader, 1, TrafficReport(60 << 10, 0, 60, 130 * SECOND))
    assert len(hot.hot_peers_by_store(0)[1]) == 1000  # the new peer is below the updated threshold
