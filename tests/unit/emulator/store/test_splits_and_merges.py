"""Test the rules for region splits and merges on one store. The cluster simulation covers whole groups."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from test_store import (
    GOOD,
    REGION,
    SETTINGS,
    Bench,
    acknowledge_all,
    from_peer,
    lead,
    single_peer_bench,
    three_peer_bench,
)

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import HardState, LogEntry, Message, MessageKind, RestoredRaftState
from drillyard.emulator.store.applying import initial_hard_state
from drillyard.emulator.store.commands import Put, Write, WriteApplied, encode_split
from drillyard.emulator.store.errors import EpochNotMatch, ProposalInMergingMode, ReadIndexNotReady
from drillyard.emulator.store.merging import (
    MergeStatus,
    after_commit_merge,
    after_prepare_merge,
    after_rollback_merge,
    merge_rejection_reason,
    merge_status,
)
from drillyard.emulator.store.messages import Envelope, PendingMerge, RequestContext
from drillyard.emulator.store.new_regions import INITIAL_HARD_STATE
from drillyard.emulator.store.pending_votes import MAX_BUFFERED_REGIONS, RETENTION_TIMEOUTS, PendingVotes
from drillyard.emulator.store.region import Epoch, Peer, Region, RegionPeerRole, SplitIds, raft_configuration
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.steps import Merge, PeerValidity, RegionStep, Split
from drillyard.emulator.store.store import Store

THREE = (Peer(3, 1), Peer(4, 2), Peer(5, 3))
PART = SplitIds(20, (21, 22, 23))


# ---- splits ----


def test_the_leader_of_a_split_region_asks_for_votes_in_the_new_one_at_once() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    assert bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, Split((b"m",), (PART,)))) == ""
    bench.turn()
    acknowledge_all(bench)
    made = bench.store.replicas[20].region
    assert made == Region(20, b"", b"m", Epoch(2, 3), (Peer(21, 1), Peer(22, 2), Peer(23, 3)))
    asked = [sent for sent in bench.sent if sent.region_id == 20 and sent.message is not None]
    assert {(sent.to, sent.message.kind) for sent in asked if sent.message} == {
        (Peer(22, 2), MessageKind.PRE_VOTE),
        (Peer(23, 3), MessageKind.PRE_VOTE),
    }
    assert {sent.range for sent in asked} == {(b"", b"m")}


def test_a_new_region_can_be_reported_before_its_leader_is_elected() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, Split((b"m",), (PART,))))
    bench.turn()
    acknowledge_all(bench)
    assert bench.store.build_region_report(20) is None
    report = bench.store.build_region_report(20, may_be_candidate=True)
    assert report is not None
    assert (report.region.end, report.leader, report.pending) == (b"m", Peer(21, 1), ())


def vote_request(span: tuple[bytes, bytes] | None) -> Envelope:
    asks = Message(MessageKind.PRE_VOTE, 22, 21, 6, 5, 5)
    return Envelope(20, Epoch(2, 3), Peer(22, 2), Peer(21, 1), asks, range=span)


def test_vote_request_before_the_split_is_answered_after_it() -> None:
    bench = three_peer_bench()
    bench.step(vote_request((b"", b"m")))
    assert 20 not in bench.store.replicas, "the range still belongs to region 7"
    split = LogEntry(6, 6, encode_split((b"m",), (PART,), bench.region))
    bench.step(from_peer(4, Message(MessageKind.APPEND, 4, 3, 6, 5, 5, commit=6, entries=(split,))))
    assert bench.store.replicas[20].me == Peer(21, 1)
    answered = [sent.message for sent in bench.sent if sent.region_id == 20 and sent.message is not None]
    assert [(message.kind, message.reject) for message in answered] == [(MessageKind.PRE_VOTE_REPLY, False)]


def test_buffered_vote_requests_expire() -> None:
    """The sender may have been wrong about the split, or long gone by the time it is applied."""
    pending = PendingVotes()
    first, second = vote_request((b"", b"m")), replace(vote_request((b"", b"m")), region_id=30)
    pending.add(first)
    for _ in range(RETENTION_TIMEOUTS * 10):
        pending.tick(10)
    pending.add(second)
    pending.tick(10)
    assert list(pending.take(20)) == []
    assert list(pending.take(30)) == [second]
    assert len(pending) == 0


def test_vote_request_buffer_is_bounded() -> None:
    pending = PendingVotes()
    for region_id in range(2 * MAX_BUFFERED_REGIONS):
        pending.add(replace(vote_request((b"", b"m")), region_id=region_id))
    assert len(pending) == MAX_BUFFERED_REGIONS
    again = replace(vote_request((b"", b"n")), region_id=0)
    pending.add(again)
    assert list(pending.take(0)) == [again]


def replica_of(peer_id: int, state: HardState, peers: tuple[Peer, ...] = ()) -> Replica:
    region = Region(20, b"", b"m", Epoch(2, 3), peers)
    raft = Raft(peer_id, RestoredRaftState(raft_configuration(region), state), SETTINGS.raft, lambda n: 0)
    return Replica(region, Peer(peer_id, 1), raft, SETTINGS)


@pytest.mark.parametrize(
    ("known", "begins"),
    [
        (None, INITIAL_HARD_STATE),
        (replica_of(21, HardState()), INITIAL_HARD_STATE),
        (replica_of(21, HardState(9, 22, 0)), HardState(9, 22, 5)),
        (replica_of(21, HardState(5, 22, 0)), HardState(5, 22, 5)),
        (replica_of(30, HardState()), None),
        (replica_of(21, HardState(6, 0, 0), (Peer(21, 1),)), None),
    ],
)
def test_initial_hard_state_of_a_split_peer(known: Replica | None, begins: HardState | None) -> None:
    assert initial_hard_state(known, 21) == begins


def test_ready_numbers_continue_when_a_split_replaces_a_replica() -> None:
    bench = three_peer_bench()
    bench.step(vote_request(None))
    before = bench.store.replicas[20].raft
    split = LogEntry(6, 6, encode_split((b"m",), (PART,), bench.region))
    bench.step(from_peer(4, Message(MessageKind.APPEND, 4, 3, 6, 5, 5, commit=6, entries=(split,))))
    after = bench.store.replicas[20].raft
    assert after is not before
    assert after.ready_number >= before.ready_number > 0


def test_split_does_not_recreate_a_tombstoned_peer() -> None:
    bench = single_peer_bench()
    bench.store.tombstones[20] = 21
    assert bench.write(Write((Put(b"a", b"1"), Put(b"x", b"2")))) == WriteApplied()
    assert (
        bench.store.apply_scheduling_step(
            RegionStep(REGION, bench.region.epoch, 3, Split((b"m",), (SplitIds(20, (21,)),)))
        )
        == ""
    )
    bench.turn()
    assert set(bench.store.replicas) == {REGION}
    assert bench.region.start == b"m"
    assert bench.state == {b"x": b"2"}, "the data of the tombstoned region must be deleted"


# ---- merges ----


def two_region_bench() -> Bench:
    """Return a store with the single-peer regions 20 and 7, split at key `m`."""
    bench = single_peer_bench()
    bench.write(Write((Put(b"a", b"1"), Put(b"x", b"2"))))
    bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, Split((b"m",), (SplitIds(20, (21,)),))))
    bench.turn()
    return bench


def source_of(bench: Bench) -> Region:
    return bench.store.replicas[20].region


def test_a_region_becomes_a_part_of_its_neighbour() -> None:
    bench = two_region_bench()
    step = RegionStep(20, source_of(bench).epoch, 21, Merge(bench.region))
    assert bench.store.apply_scheduling_step(step) == ""
    late = RequestContext(20, 2, 21, 1)
    assert bench.store.requests.write("late", late, Write((Put(b"b", b""),))) is None, (
        "the write should be proposed after the prepare-merge entry"
    )
    bench.turn()
    assert bench.region == Region(REGION, b"", b"", Epoch(4, 1), (Peer(3, 1),), (20,))
    assert bench.store.tombstones == {20: 21}
    assert bench.state == {b"a": b"1", b"x": b"2"}
    (work,) = [work for work in bench.works if work.merged]
    assert [(region.id, peer_id) for region, peer_id in work.merged] == [(20, 21)]
    assert isinstance(dict(bench.outcomes)["late"], EpochNotMatch)
    assert "not on this store" in bench.store.apply_scheduling_step(step)
    assert bench.write(Write((Put(b"b", b""),)), replace(GOOD, version=4)) == WriteApplied()


def test_merge_source_rejects_requests_and_steps() -> None:
    bench = two_region_bench()
    source = bench.store.replicas[20]
    source.merging = PendingMerge(replace(bench.region, epoch=Epoch(9, 9)), 6, 7)
    context = RequestContext(20, 2, 21, 1)
    assert bench.store.requests.write("write", context, Write((Put(b"b", b""),))) == ProposalInMergingMode(20)
    assert isinstance(bench.store.requests.read("read", context), ReadIndexNotReady)
    assert bench.store.requests.check_admin_request(context, 1) == ProposalInMergingMode(20)
    for action in (Split((b"b",)), Merge(bench.region)):
        assert "merged" in bench.store.apply_scheduling_step(RegionStep(20, source.region.epoch, 21, action))


LEFT = Region(20, b"", b"m", Epoch(2, 3), THREE)
RIGHT = Region(7, b"m", b"", Epoch(3, 5), tuple(replace(peer, id=peer.id + 10) for peer in reversed(THREE)))


@pytest.mark.parametrize(
    ("source", "target", "wanted", "word"),
    [
        (LEFT, RIGHT, RIGHT, ""),
        (RIGHT, LEFT, LEFT, ""),
        (LEFT, RIGHT, replace(RIGHT, epoch=Epoch(2, 5)), "epoch"),
        (LEFT, replace(RIGHT, start=b"n"), replace(RIGHT, start=b"n"), "neighbours"),
        (LEFT, LEFT, LEFT, "neighbours"),
        (LEFT, replace(RIGHT, peers=RIGHT.peers[1:]), RIGHT, "stores"),
        (LEFT, replace(RIGHT, peers=(*RIGHT.peers[1:], Peer(99, 4))), RIGHT, "stores"),
        (LEFT, replace(RIGHT, peers=(*RIGHT.peers[1:], Peer(13, 1, RegionPeerRole.LEARNER))), RIGHT, "stores"),
        (LEFT, replace(RIGHT, peers=(*RIGHT.peers[1:], Peer(13, 1, RegionPeerRole.INCOMING_VOTER))), RIGHT, "joint"),
    ],
)
def test_which_regions_may_be_merged(source: Region, target: Region, wanted: Region, word: str) -> None:
    reason = merge_rejection_reason(source, target, wanted)
    assert word in reason
    assert bool(word) is bool(reason)


def test_the_epochs_of_a_merge() -> None:
    assert after_prepare_merge(LEFT).epoch == Epoch(3, 4)
    assert after_rollback_merge(after_prepare_merge(LEFT)).epoch == Epoch(4, 4)
    whole = after_commit_merge(RIGHT, replace(after_prepare_merge(LEFT), absorbed=(9,)))
    assert (whole.start, whole.end, whole.epoch, whole.absorbed) == (b"", b"", Epoch(4, 5), (9, 20))
    assert after_commit_merge(LEFT, after_prepare_merge(RIGHT)) == Region(20, b"", b"", Epoch(5, 3), THREE, (7,))


@pytest.mark.parametrize(
    ("here", "fate"),
    [
        ([], MergeStatus.UNDECIDED),
        ([Region(7)], MergeStatus.UNDECIDED),
        ([RIGHT], MergeStatus.OPEN),
        ([replace(RIGHT, epoch=Epoch(2, 5))], MergeStatus.UNDECIDED),
        ([replace(RIGHT, epoch=Epoch(3, 4))], MergeStatus.UNDECIDED),
        ([replace(RIGHT, epoch=Epoch(4, 5))], MergeStatus.VOID),
        ([replace(RIGHT, epoch=Epoch(3, 6))], MergeStatus.VOID),
        ([replace(RIGHT, epoch=Epoch(4, 5), absorbed=(20,))], MergeStatus.MERGED),
        ([replace(RIGHT, id=30, absorbed=(7,))], MergeStatus.VOID),
        ([replace(RIGHT, id=30, absorbed=(7, 20))], MergeStatus.MERGED),
        ([replace(RIGHT, id=30)], MergeStatus.UNDECIDED),
    ],
)
def test_merge_status(here: list[Region], fate: MergeStatus) -> None:
    assert merge_status(20, PendingMerge(RIGHT, 6, 7), here) is fate


def test_a_merge_whose_target_has_moved_is_rolled_back() -> None:
    bench = two_region_bench()
    source = bench.store.replicas[20]
    last = source.raft.last_index
    source.region = after_prepare_merge(source.region)
    source.merging = PendingMerge(replace(bench.region, epoch=Epoch(1, 1)), last, last)
    for _ in range(SETTINGS.merge_check_ticks):
        bench.store.tick()
    bench.turn()
    assert source.merging is None
    assert source_of(bench).epoch == Epoch(4, 2)
    assert bench.write(Write((Put(b"b", b""),)), RequestContext(20, 4, 21, 1)) == WriteApplied()


# ---- peers without a leader ----


@pytest.mark.parametrize(
    ("known", "covering", "verdict"),
    [
        (Region(REGION, epoch=Epoch(1, 4), peers=THREE[1:]), None, PeerValidity.STALE),
        (Region(REGION, epoch=Epoch(1, 3), peers=THREE), None, PeerValidity.VALID),
        (Region(REGION, epoch=Epoch(1, 2), peers=THREE[1:]), None, PeerValidity.EPOCH_ERROR),
        (Region(REGION, epoch=Epoch(0, 9), peers=THREE[1:]), None, PeerValidity.EPOCH_ERROR),
        (None, None, PeerValidity.UNKNOWN),
        (None, Region(8, epoch=Epoch(1, 9), peers=THREE), PeerValidity.UNKNOWN),
        (None, Region(8, epoch=Epoch(2, 1), peers=THREE), PeerValidity.STALE),
    ],
)
def test_leaderless_peer_is_validated_against_pd(
    known: Region | None, covering: Region | None, verdict: PeerValidity
) -> None:
    bench = three_peer_bench()
    store: Store = bench.store
    store.settings = replace(SETTINGS, leader_missing_ticks=25)
    for _ in range(25):
        assert store.leaderless_replicas() == []
        store.tick()
    ((region, peer_id),) = store.leaderless_replicas()
    assert store.validate_peer(region.id, peer_id, {REGION: known} if known else {}, covering) is verdict
    bench.turn()
    assert (REGION in store.replicas) is (verdict is not PeerValidity.STALE)
    assert store.leaderless_replicas() == [], "the replica must not be validated again immediately"


@pytest.mark.parametrize(
    ("covering", "verdict"),
    [
        (Region(8, b"", b"m", Epoch(3, 4), THREE), PeerValidity.UNKNOWN),
        (Region(8, b"a", b"z", Epoch(4, 4), THREE), PeerValidity.STALE),
    ],
    ids=["PD may not have heard of it yet", "it was merged into another"],
)
def test_uninitialised_peer_is_destroyed_after_its_region_is_merged(covering: Region, verdict: PeerValidity) -> None:
    """The peer was removed before its first snapshot, and its region was then merged, so PD knows neither."""
    store = Store(4, replace(SETTINGS, leader_missing_ticks=1), lambda n: 0)
    leader, learner = Peer(3, 1), Peer(9, 4, RegionPeerRole.LEARNER)
    first_word = Message(MessageKind.APPEND, leader.id, learner.id, 6)
    store.step(Envelope(REGION, Epoch(3, 4), leader, learner, first_word, range=(b"c", b"m")))
    store.replicas[REGION].leaderless_ticks = 1
    ((region, peer_id),) = store.leaderless_replicas()
    assert covering.has_key(region.start)
    assert store.validate_peer(region.id, peer_id, {}, covering) is verdict
    assert store.replicas[REGION].is_destroyed is (verdict is PeerValidity.STALE)


def test_a_source_is_kept_while_its_target_here_is_behind() -> None:
    bench = two_region_bench()
    store = bench.store
    source = store.replicas[20]
    source.leaderless_ticks = 1
    whole = after_commit_merge(bench.region, after_prepare_merge(source.region))
    assert store.validate_peer(20, 21, {REGION: whole}, whole) is PeerValidity.UNKNOWN
    source.leaderless_ticks = 1
    elsewhere = replace(whole, peers=(Peer(99, 9),))
    assert store.validate_peer(20, 21, {REGION: elsewhere}, elsewhere) is PeerValidity.STALE


@pytest.mark.parametrize(
    ("began_at", "verdict"),
    [(None, PeerValidity.UNKNOWN), (Epoch(9, 9), PeerValidity.UNKNOWN), (Epoch(1, 1), PeerValidity.STALE)],
    ids=["the target can still merge", "the target is behind", "the target has a newer epoch"],
)
def test_merge_source_is_kept_while_the_local_target_needs_it(began_at: Epoch | None, verdict: PeerValidity) -> None:
    """PD knows only of a region split off from the target, and still has the target's pre-merge state."""
    bench = two_region_bench()
    store = bench.store
    source, target = store.replicas[20], store.replicas[REGION].region
    source.merging = PendingMerge(replace(target, epoch=began_at or target.epoch), 6, 6)
    source.leaderless_ticks = 1
    child = Region(99, epoch=Epoch(9, 3), peers=THREE)
    assert store.validate_peer(20, 21, {REGION: target}, child) is verdict
