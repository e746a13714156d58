"""Tests that writes continue while a store is paused, and that the memory buffered for it is bounded."""

from __future__ import annotations

import signal

import psutil
import pytest
from tikv_cluster import Cluster

from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from tests.support.tikv_members import Place, TikvProcess, call
from tests.support.waiting import until

VALUE = b"x" * (512 << 10)
WRITES = 160  # 80 MiB, more than the Raft log or the send queue retains for an unresponsive peer
MOST_GROWTH = 128 << 20  # right after the writes, while memtables wait for their flush
MOST_KEPT = 64 << 20  # afterwards: a full queue to the peer, the log, and the memtables


def put(place: Place, key: bytes, value: bytes) -> bool:
    request = kvrpcpb.RawPutRequest(context=place.context(), key=key, value=value)
    return not call(place.address, TIKV.RawPut, request).HasField("region_error")


@pytest.mark.timeout(120)
def test_a_paused_store(fragile: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # otherwise glibc holds on to about 100 MiB of freed memory
    monkeypatch.setenv("MALLOC_MMAP_THRESHOLD_", "131072")
    for member in fragile.members:
        member.start()
    fragile.wait_replicated()
    place = fragile.place()
    leader = fragile.member(place.leader.store_id)
    stalled = next(member for member in fragile.members if member is not leader)
    _a_follower(place, leader, stalled)
    until(fragile.is_replicated, "the follower has caught up")
    _the_leader(fragile)


def _a_follower(place: Place, leader: TikvProcess, stalled: TikvProcess) -> None:
    assert leader.process is not None
    process = psutil.Process(leader.process.pid)
    before = process.memory_info().rss
    stalled.send(signal.SIGSTOP)
    try:
        for number in range(WRITES):
            assert put(place, b"stall %d" % (number % 8), VALUE)  # each put must finish within the call timeout
        grown = process.memory_info().rss - before
        assert grown < MOST_GROWTH, f"{grown >> 20} MiB are kept for a store that does not read"
        until(lambda: process.memory_info().rss - before < MOST_KEPT, "memory use drops below the amount written")
    finally:
        stalled.send(signal.SIGCONT)


def _the_leader(fragile: Cluster) -> None:
    """Check that a paused leader is replaced, and becomes a follower when it resumes."""
    place = fragile.place()
    leader = fragile.member(place.leader.store_id)
    leader.send(signal.SIGSTOP)
    try:
        until(lambda: fragile.place().leader.store_id != place.leader.store_id, "another leader")
        until(lambda: put(fragile.place(), b"after", b"v"), "the new leader accepts a write")
    finally:
        leader.send(signal.SIGCONT)
    until(fragile.is_replicated, "all three replicas are up to date")
    answers: list[kvrpcpb.RawGetResponse] = []

    def is_answered() -> bool:
        """True if a read gets no region error. The leader may change again when the old one resumes."""
        place = fragile.place()
        request = kvrpcpb.RawGetRequest(context=place.context(), key=b"after")
        answers.append(call(place.address, TIKV.RawGet, request))
        return not answers[-1].HasField("region_error")

    until(is_answered, "a read is answered")
    assert answers[-1].value == b"v"
