"""Test how a single store handles client requests, Raft messages and PD's scheduling steps."""

from __future__ import annotations

from itertools import pairwise

import pytest
from msgspec.structs import replace

from drillyard.emulator.raft.types import ChangeKind, HardState, Message, MessageKind, RaftOptions, SnapshotMeta
from drillyard.emulator.store.commands import (
    CompareAndSwap,
    Delete,
    DeleteRange,
    Put,
    RegionSizeEstimate,
    SwapResult,
    Write,
    WriteApplied,
    apply_write,
    encode_change,
    encode_write,
)
from drillyard.emulator.store.errors import (
    EpochNotMatch,
    KeyNotInRegion,
    MismatchPeerId,
    NotLeader,
    RaftEntryTooLarge,
    RegionError,
    RegionNotFound,
    ServerIsBusy,
    StaleCommand,
    StoreNotMatch,
)
from drillyard.emulator.store.messages import Envelope, Outcome, ReadPermit, RegionReady, RequestContext
from drillyard.emulator.store.new_regions import first_region, initial_raft_state
from drillyard.emulator.store.peer_tracking import MAX_COMPACTION_ENTRIES
from drillyard.emulator.store.region import (
    Epoch,
    Peer,
    PeerChange,
    Region,
    RegionPeerRole,
    SplitIds,
    raft_configuration,
    to_configuration_change,
)
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.state import ColumnFamily, MemoryState
from drillyard.emulator.store.steps import ChangePeers, RegionStep, Split, TransferLeader, UnsupportedStep
from drillyard.emulator.store.store import RestoredReplica, Store
from drillyard.wire import drillpb

REGION = 7
SETTINGS = StoreSettings(
    raft=RaftOptions(election_ticks=10, heartbeat_ticks=2), max_entry_bytes=1000, max_pending_bytes=2000
)
GOOD = RequestContext(REGION, version=1, peer_id=3, store_id=1)


class Memory(MemoryState):
    """An in-memory state whose default column family can be compared with a dict."""

    def __eq__(self, other: object) -> bool:
        return self.pairs[ColumnFamily.DEFAULT] == other

    __hash__ = None  # type: ignore[assignment]


class Bench:
    """A single store with an instant disk. Its outgoing messages are recorded."""

    def __init__(self, region: Region, peer_id: int = 3, store_id: int = 1) -> None:
        self.now = 0.0
        self.store = Store(store_id, SETTINGS, lambda n: 0, now=lambda: self.now)
        for _ in range(SETTINGS.raft.vote_refusal_ticks):
            self.store.tick()
        self.state = Memory()
        self.sent: list[Envelope] = []
        self.works: list[RegionReady] = []
        self.outcomes: list[tuple[object, Outcome]] = []
        self.notes: list[str] = []
        restored = replace(initial_raft_state(region), hard_state=HardState(5, 0, 5))
        self.store.restore_replica(RestoredReplica(region, peer_id, restored))
        self.turn()

    def turn(self) -> None:
        for message in self.store.take_messages():
            self.sent += getattr(message, "envelopes", ())
        while self.store.has_ready:
            for said in self.store.ready(self.state):
                work = said.work
                self.works.append(work)
                self.sent += [*work.messages, *work.snapshots, *work.deferred]
                self.outcomes += said.answers
                self.notes += said.notes
                if work.ready is not None and not work.install:
                    self.store.on_persisted(work.region.id, work.peer_id, work.ready.number)

    def step(self, envelope: Envelope) -> tuple[Envelope, ...]:
        answers = self.store.step(envelope)
        self.turn()
        return answers

    def write(self, command: Write | CompareAndSwap, context: RequestContext = GOOD) -> RegionError | Outcome:
        error = self.store.requests.write("ticket", context, command)
        self.turn()
        return error if error is not None else self.outcomes[-1][1]

    @property
    def region(self) -> Region:
        return self.store.replicas[REGION].region


def single_peer_bench(start: bytes = b"", end: bytes = b"") -> Bench:
    return Bench(replace(first_region(REGION, Peer(3, 1)), start=start, end=end))


def three_peer_bench() -> Bench:
    peers = (Peer(3, 1), Peer(4, 2), Peer(5, 3))
    return Bench(Region(REGION, b"", b"", Epoch(1, 3), peers))


def lead(bench: Bench) -> None:
    """Elect the store's replica with the vote of peer 4."""
    replica = bench.store.replicas[REGION]
    replica.raft.campaign()
    bench.store._touched[REGION] = None
    bench.turn()
    term = replica.raft.term
    bench.step(from_peer(4, Message(MessageKind.PRE_VOTE_REPLY, 4, 3, term + 1)))
    bench.step(from_peer(4, Message(MessageKind.VOTE_REPLY, 4, 3, term + 1)))
    assert replica.is_leader


def from_peer(peer_id: int, message: Message | None, epoch: Epoch | None = None, to: Peer | None = None) -> Envelope:
    return Envelope(REGION, epoch or Epoch(1, 3), Peer(peer_id, peer_id - 2), to or Peer(3, 1), message)


def acknowledge_all(bench: Bench, peer_id: int = 4) -> None:
    raft = bench.store.replicas[REGION].raft
    bench.step(from_peer(peer_id, Message(MessageKind.APPEND_REPLY, peer_id, 3, raft.term, raft.last_index)))


# ---- requests ----


def test_the_only_voter_leads_and_serves_at_once() -> None:
    bench = single_peer_bench()
    assert bench.write(Write((Put(b"a", b"1"),))) == WriteApplied()
    assert bench.store.requests.read("read", GOOD) is None
    bench.turn()
    assert bench.outcomes[-1] == ("read", ReadPermit(bench.region, 7))
    assert bench.state == {b"a": b"1"}


@pytest.mark.parametrize(
    ("context", "error"),
    [
        (replace(GOOD, store_id=9), StoreNotMatch(9, 1)),
        (replace(GOOD, region_id=8), RegionNotFound(8)),
        (replace(GOOD, peer_id=4), MismatchPeerId(4, 3)),
        (replace(GOOD, store_id=9, region_id=8, peer_id=4), StoreNotMatch(9, 1)),
    ],
)
def test_misaddressed_requests_are_rejected(context: RequestContext, error: RegionError) -> None:
    bench = single_peer_bench()
    assert bench.write(Write((Put(b"a", b"1"),)), context) == error
    assert bench.store.requests.read("read", context) == error
    assert bench.state == {}


def test_writes_of_one_turn_share_an_entry_and_keep_their_order() -> None:
    bench = single_peer_bench()
    raft = bench.store.replicas[REGION].raft
    before = raft.last_index
    commands = [
        Write((Put(b"a", b"1"),)),
        Write((Put(b"a", b"2"),)),
        CompareAndSwap(b"a", b"2", b"3"),
        Write((Put(b"b", b"1"),)),
        Write((Delete(b"b"),)),
    ]
    for ticket, command in enumerate(commands):
        assert bench.store.requests.write(ticket, GOOD, command) is None
    bench.turn()
    assert raft.last_index == before + 3
    assert bench.outcomes == list(
        enumerate([WriteApplied(), WriteApplied(), SwapResult(True, b"2"), WriteApplied(), WriteApplied()])
    )
    assert bench.state == {b"a": b"3"}


def test_only_writes_that_were_never_proposed_are_refused_as_certainly_failed() -> None:
    bench = three_peer_bench()
    lead(bench)
    raft = bench.store.replicas[REGION].raft
    for ticket in ("proposed", "with it"):
        bench.store.requests.write(ticket, GOOD, Write((Put(b"a", b"1"),)))
    bench.turn()
    last = raft.last_index
    bench.store.requests.write("gathered", GOOD, Write((Put(b"b", b"1"),)))
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, 3, raft.term + 1)))
    assert dict(bench.outcomes) == {
        "proposed": StaleCommand(),
        "with it": StaleCommand(),
        "gathered": NotLeader(REGION, Peer(4, 2)),
    }
    assert raft.last_index == last


def test_stale_region_version_is_rejected() -> None:
    bench = single_peer_bench()
    stale = replace(GOOD, version=0)
    assert bench.write(Write((Put(b"a", b"1"),)), stale) == EpochNotMatch((bench.region,))
    assert bench.store.requests.read("read", stale) == EpochNotMatch((bench.region,))


def test_requests_ignore_conf_ver() -> None:
    bench = Bench(replace(first_region(REGION, Peer(3, 1)), epoch=Epoch(1, 99)))
    assert bench.write(Write((Put(b"a", b"1"),))) == WriteApplied()


@pytest.mark.parametrize(
    ("command", "key"),
    [
        (Write((Put(b"z", b""),)), b"z"),
        (Write((Put(b"h", b""), Delete(b"a"))), b"a"),
        (Write((DeleteRange(b"a", b"z"),)), b"a"),
        (CompareAndSwap(b"p", None, b""), b"p"),
    ],
)
def test_keys_outside_are_refused(command: Write | CompareAndSwap, key: bytes) -> None:
    bench = single_peer_bench(b"g", b"p")
    assert bench.write(command) == KeyNotInRegion(key, bench.region)


def test_a_range_is_deleted_only_inside() -> None:
    bench = single_peer_bench(b"g", b"p")
    for key in (b"a", b"h", b"k", b"q"):
        bench.state.put(key, b"")
    assert bench.write(Write((DeleteRange(b"h", b""),))) == WriteApplied()
    assert bench.state == {b"a": b"", b"q": b""}


def test_oversized_command_is_rejected() -> None:
    outcome = single_peer_bench().write(Write((Put(b"a", b"x" * 2000),)))
    assert isinstance(outcome, RaftEntryTooLarge)
    assert outcome.size > 2000


def test_writes_that_pile_up_make_the_store_busy() -> None:
    bench = three_peer_bench()
    lead(bench)
    answers = [bench.store.requests.write(number, GOOD, Write((Put(b"a", b"x" * 900),))) for number in range(3)]
    assert answers[:2] == [None, None]
    assert isinstance(answers[2], ServerIsBusy)


def test_a_follower_names_the_leader() -> None:
    bench = three_peer_bench()
    assert bench.store.requests.read("read", GOOD) == NotLeader(REGION, None)
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, 3, 6)))
    assert bench.write(Write((Put(b"a", b""),))) == NotLeader(REGION, Peer(4, 2))


def test_a_term_long_past_is_stale() -> None:
    bench = single_peer_bench()
    term = bench.store.replicas[REGION].raft.term
    assert bench.store.requests.read("read", replace(GOOD, term=term - 2)) == StaleCommand()
    assert bench.store.requests.read("read", replace(GOOD, term=term - 1)) is None


def test_losing_leadership_fails_pending_writes_and_redirects_reads() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    assert bench.store.requests.write("write", GOOD, Write((Put(b"a", b"1"),))) is None
    assert bench.store.requests.read("read", GOOD) is None
    bench.turn()
    assert bench.outcomes == []
    bench.step(from_peer(5, Message(MessageKind.HEARTBEAT, 5, 3, 20)))
    assert dict(bench.outcomes) == {"write": StaleCommand(), "read": NotLeader(REGION, Peer(5, 3))}
    assert bench.state == {}


def test_a_read_is_answered_even_if_a_snapshot_comes_with_the_loss_of_leadership() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    assert bench.store.requests.read("read", GOOD) is None
    bench.turn()
    meta = SnapshotMeta(50, 20, raft_configuration(bench.region))
    message = Message(MessageKind.SNAPSHOT, 5, 3, 20, snapshot=meta)
    bench.step(replace(from_peer(5, message), region=bench.region))
    assert bench.works[-1].install
    assert bench.outcomes == [("read", NotLeader(REGION, Peer(5, 3)))]


def test_a_deposed_leader_reads_nothing_before_others_confirm_it() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    bench.store.requests.read("read", GOOD)
    bench.turn()
    assert bench.outcomes == []
    asked = next(e.message for e in reversed(bench.sent) if e.message and e.message.kind is MessageKind.HEARTBEAT)
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT_REPLY, 4, 3, asked.term, context=asked.context)))
    assert bench.outcomes == [("read", ReadPermit(bench.region, 6))]


# ---- leases ----


def with_lease() -> Bench:
    """Return a leader with a lease, obtained when peer 4 confirmed a read sent at time 0."""
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    assert bench.store.requests.read("first", GOOD) is None
    bench.turn()
    bench.now = SETTINGS.lease_s / 2  # the reply is slow, and the lease counts from the request
    confirm_reads(bench)
    assert bench.outcomes == [("first", ReadPermit(bench.region, 6))]
    return bench


def confirm_reads(bench: Bench) -> None:
    asked = next(e.message for e in reversed(bench.sent) if e.message and e.message.kind is MessageKind.HEARTBEAT)
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT_REPLY, 4, 3, asked.term, context=asked.context)))


def test_a_confirmed_leader_answers_at_once_until_its_lease_ends() -> None:
    bench = with_lease()
    sent = len(bench.sent)
    bench.now = SETTINGS.lease_s - 0.001
    assert bench.store.requests.read("second", GOOD) == ReadPermit(bench.region, 6)
    bench.turn()
    assert len(bench.sent) == sent
    bench.now = SETTINGS.lease_s
    assert bench.store.requests.read("third", GOOD) is None
    bench.turn()
    assert len(bench.sent) > sent
    confirm_reads(bench)
    assert bench.outcomes[-1] == ("third", ReadPermit(bench.region, 6))


def test_under_a_lease_a_read_still_waits_for_what_is_committed() -> None:
    bench = with_lease()
    assert bench.store.requests.write("write", GOOD, Write((Put(b"a", b"1"),))) is None
    bench.turn()
    raft = bench.store.replicas[REGION].raft
    bench.store.step(from_peer(4, Message(MessageKind.APPEND_REPLY, 4, 3, raft.term, raft.last_index)))
    assert raft.applied < raft.commit
    assert bench.store.requests.read("read", GOOD) is None
    bench.turn()
    assert bench.outcomes[-2:] == [("write", WriteApplied()), ("read", ReadPermit(bench.region, 7))]


def test_a_handover_ends_the_lease_for_good() -> None:
    bench = with_lease()
    assert (
        bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, TransferLeader(Peer(4, 2)))) == ""
    )
    for _ in range(SETTINGS.raft.election_ticks):
        bench.step(from_peer(5, Message(MessageKind.HEARTBEAT_REPLY, 5, 3, bench.store.replicas[REGION].raft.term)))
        bench.store.tick()
        bench.turn()
    assert bench.store.replicas[REGION].raft.transferee == 0, "the leader transfer should have timed out"
    bench.now = 10.0
    assert bench.store.requests.read("after", GOOD) is None
    bench.turn()
    confirm_reads(bench)
    assert bench.outcomes[-1] == ("after", ReadPermit(bench.region, 6))
    assert bench.store.requests.read("again", GOOD) is None, "peer 4 may still ask for votes"


def test_the_lease_of_another_term_does_not_count() -> None:
    bench = with_lease()
    bench.step(from_peer(5, Message(MessageKind.HEARTBEAT, 5, 3, 20)))
    assert bench.store.requests.read("read", GOOD) == NotLeader(REGION, Peer(5, 3))
    for _ in range(2 * SETTINGS.raft.election_ticks):
        bench.store.tick()
    bench.turn()
    lead(bench)
    acknowledge_all(bench)
    assert bench.store.requests.read("read", GOOD) is None


def answers_a_candidate(bench: Bench, *, forced: bool = False) -> bool:
    """True if the store replies to a vote request from peer 5 with a much higher term."""
    sent = len(bench.sent)
    bench.step(from_peer(5, Message(MessageKind.VOTE, 5, 3, 30, index=99, log_term=29, forced=forced)))
    kinds = [envelope.message.kind for envelope in bench.sent[sent:] if envelope.message is not None]
    return MessageKind.VOTE_REPLY in kinds


def test_follower_withholds_its_vote_for_longer_than_the_lease() -> None:
    bench = three_peer_bench()
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, 3, 6, context=b"round")))
    bench.store.replicas[REGION].raft.suspect_leader(1)
    assert SETTINGS.raft.vote_refusal_ticks > SETTINGS.raft.lease_ticks + SETTINGS.raft.heartbeat_ticks
    for _ in range(SETTINGS.raft.vote_refusal_ticks - 1):
        bench.store.tick()
        bench.turn()
        assert not answers_a_candidate(bench)
        assert bench.store.replicas[REGION].raft.term == 6
    bench.store.tick()
    assert answers_a_candidate(bench)


def test_leader_transfer_overrides_the_lease_promise() -> None:
    bench = three_peer_bench()
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, 3, 6, context=b"round")))
    assert answers_a_candidate(bench, forced=True)


def test_restarted_store_withholds_its_vote_for_a_while() -> None:
    bench = three_peer_bench()
    restarted = Store(1, SETTINGS, lambda n: 0)
    restarted.restore_replica(
        RestoredReplica(bench.region, 3, replace(initial_raft_state(bench.region), hard_state=HardState(6, 4, 5)))
    )
    bench.store = restarted
    for _ in range(SETTINGS.raft.vote_refusal_ticks):
        assert not answers_a_candidate(bench)
        bench.store.tick()
    assert answers_a_candidate(bench)


def test_during_a_transfer_writes_are_sent_away_without_a_hint() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    step = RegionStep(REGION, bench.region.epoch, 3, TransferLeader(Peer(4, 2)))
    assert bench.store.apply_scheduling_step(step) == ""
    assert bench.write(Write((Put(b"a", b""),))) == NotLeader(REGION, None)


# ---- compare and swap ----


@pytest.mark.parametrize(
    ("before", "expected", "outcome", "after"),
    [
        (None, None, SwapResult(True, None), b"new"),
        (None, b"", SwapResult(False, None), None),
        (b"", None, SwapResult(False, b""), b""),
        (b"", b"", SwapResult(True, b""), b"new"),
        (b"old", b"old", SwapResult(True, b"old"), b"new"),
        (b"old", b"other", SwapResult(False, b"old"), b"old"),
        (b"old", None, SwapResult(False, b"old"), b"old"),
    ],
)
def test_compare_and_swap(
    before: bytes | None, expected: bytes | None, outcome: SwapResult, after: bytes | None
) -> None:
    bench = single_peer_bench()
    if before is not None:
        bench.state.put(b"k", before)
    assert bench.write(CompareAndSwap(b"k", expected, b"new")) == outcome
    assert bench.state.get(b"k") == after


def test_a_swap_sees_what_the_entry_before_it_wrote() -> None:
    bench = single_peer_bench()
    bench.store.requests.write("put", GOOD, Write((Put(b"k", b"1"),)))
    bench.store.requests.write("swap", GOOD, CompareAndSwap(b"k", b"1", b"2"))
    bench.store.requests.write("again", GOOD, CompareAndSwap(b"k", b"1", b"3"))
    bench.turn()
    assert bench.outcomes == [
        ("put", WriteApplied()),
        ("swap", SwapResult(True, b"1")),
        ("again", SwapResult(False, b"2")),
    ]
    assert bench.state == {b"k": b"2"}


def test_a_write_proposed_under_another_range_has_no_effect() -> None:
    region = Region(REGION, b"", b"m", Epoch(2, 1), (Peer(3, 1),))
    older = replace(region, end=b"", epoch=Epoch(1, 1))
    state, growth = Memory(), RegionSizeEstimate()
    for command in (Write((Put(b"a", b"1"),)), CompareAndSwap(b"a", None, b"1")):
        record = drillpb.Command.FromString(encode_write(command, older))
        assert apply_write(record, region, state, growth) == EpochNotMatch((region,))
    assert state == {}
    assert growth == RegionSizeEstimate()


# ---- PD's steps ----


def add_learner(peer_id: int, store_id: int) -> ChangePeers:
    return ChangePeers((PeerChange(ChangeKind.ADD_LEARNER, Peer(peer_id, store_id, RegionPeerRole.LEARNER)),))


def test_a_step_is_taken_once() -> None:
    bench = single_peer_bench()
    step = RegionStep(REGION, bench.region.epoch, 3, add_learner(4, 2))
    assert bench.store.apply_scheduling_step(step) == ""
    assert bench.store.apply_scheduling_step(step) != ""
    bench.turn()
    assert bench.region.epoch == Epoch(1, 2)
    assert [peer.id for peer in bench.region.peers] == [3, 4]
    assert "epoch" in bench.store.apply_scheduling_step(step)
    bench.turn()
    assert bench.region.epoch == Epoch(1, 2)


@pytest.mark.parametrize(
    ("step", "word"),
    [
        (RegionStep(8, Epoch(1, 1), 3, add_learner(4, 2)), "not on this store"),
        (RegionStep(REGION, Epoch(1, 1), 9, add_learner(4, 2)), "does not lead"),
        (RegionStep(REGION, Epoch(1, 0), 3, add_learner(4, 2)), "epoch"),
        (RegionStep(REGION, Epoch(1, 2), 3, add_learner(4, 2)), "epoch"),
        (RegionStep(REGION, Epoch(2, 1), 3, add_learner(4, 2)), "epoch"),
        (RegionStep(REGION, Epoch(1, 1), 3, ChangePeers((PeerChange(ChangeKind.REMOVE, Peer(3, 1)),))), "no voter"),
        (RegionStep(REGION, Epoch(1, 1), 3, ChangePeers((PeerChange(ChangeKind.ADD_VOTER, Peer(4, 2)),))), "quorum"),
        (RegionStep(REGION, Epoch(1, 1), 3, TransferLeader(Peer(4, 2))), "not in the region"),
        (RegionStep(REGION, Epoch(1, 1), 3, TransferLeader(Peer(3, 1))), "already"),
        (RegionStep(REGION, Epoch(1, 1), 3, UnsupportedStep("switch witnesses")), "witnesses is not supported"),
        (RegionStep(REGION, Epoch(1, 1), 3, Split((b"m", b"f"))), "not in order"),
        (RegionStep(REGION, Epoch(1, 1), 3, Split((b"",))), "not inside"),
    ],
)
def test_steps_that_are_declined_change_nothing(step: RegionStep, word: str) -> None:
    bench = single_peer_bench()
    before, last = bench.region, bench.store.replicas[REGION].raft.last_index
    assert word in bench.store.apply_scheduling_step(step)
    bench.turn()
    assert bench.region == before
    assert bench.store.replicas[REGION].raft.last_index == last


def test_the_leader_does_not_remove_or_demote_itself() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    for kind in (ChangeKind.REMOVE, ChangeKind.ADD_LEARNER):
        step = RegionStep(REGION, bench.region.epoch, 3, ChangePeers((PeerChange(kind, Peer(3, 1)),)))
        assert "leader" in bench.store.apply_scheduling_step(step)


def test_a_region_with_one_peer_is_split() -> None:
    bench = single_peer_bench(b"b", b"y")
    bench.write(Write((Put(b"c", b"1"), Put(b"k", b"2"), Put(b"x", b"3"))))
    keys, parts = (b"f", b"p"), (SplitIds(20, (21,)), SplitIds(30, (31,)))
    assert bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, Split(keys))) == ""
    assert bench.region.epoch == Epoch(1, 1), "the split must wait for new IDs"
    assert bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, Split(keys, parts))) == ""
    bench.turn()
    regions = {region_id: replica.region for region_id, replica in bench.store.replicas.items()}
    assert regions == {
        20: Region(20, b"b", b"f", Epoch(3, 1), (Peer(21, 1),)),
        30: Region(30, b"f", b"p", Epoch(3, 1), (Peer(31, 1),)),
        REGION: Region(REGION, b"p", b"y", Epoch(3, 1), (Peer(3, 1),)),
    }
    (work,) = [work for work in bench.works if work.made]
    assert [made.region for made in work.made] == [regions[20], regions[30]]
    assert bench.store.take_regions_to_report() == {REGION, 20, 30}
    stale = bench.write(Write((Put(b"k", b""),)), GOOD)
    assert isinstance(stale, EpochNotMatch)
    assert set(stale.regions) == {regions[REGION], regions[30]}
    there = RequestContext(30, version=3, peer_id=31, store_id=1)
    assert bench.write(CompareAndSwap(b"k", b"2", b"4"), there) == SwapResult(True, b"2")
    assert bench.write(Write((Put(b"x", b""),)), there) == KeyNotInRegion(b"x", regions[30])


def test_a_write_proposed_before_a_split_has_no_effect_after_it() -> None:
    bench = single_peer_bench()
    split = Split((b"m",), (SplitIds(20, (21,)),))
    assert bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, split)) == ""
    assert bench.store.requests.write("late", GOOD, Write((Put(b"a", b"1"),))) is None
    bench.turn()
    assert bench.outcomes == [("late", EpochNotMatch((bench.region, bench.store.replicas[20].region)))]
    assert bench.state == {}


def test_pd_hears_at_once_of_leadership_and_of_every_change() -> None:
    bench = single_peer_bench()
    assert bench.store.take_regions_to_report() == {REGION}
    assert bench.store.take_regions_to_report() == set()
    bench.store.apply_scheduling_step(RegionStep(REGION, bench.region.epoch, 3, add_learner(4, 2)))
    bench.turn()
    assert bench.store.take_regions_to_report() == {REGION}
    report = bench.store.build_region_report(REGION)
    assert report is not None
    assert report.leader == Peer(3, 1)
    assert [peer.id for peer in report.pending] == [4]


def test_caught_up_peer_is_reported_to_pd_immediately() -> None:
    """The report is due even if the peer's acknowledgement causes no other work."""
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    raft = bench.store.replicas[REGION].raft
    bench.step(from_peer(5, Message(MessageKind.HEARTBEAT_REPLY, 5, 3, raft.term)))  # so the lost append is sent again
    bench.store.take_regions_to_report()
    report = bench.store.build_region_report(REGION)
    assert report is not None
    assert [peer.id for peer in report.pending] == [5]
    acknowledge_all(bench, 5)
    assert bench.store.take_regions_to_report() == {REGION}
    report = bench.store.build_region_report(REGION)
    assert report is not None
    assert report.pending == ()


def test_a_silent_peer_is_reported_down_with_its_seconds() -> None:
    bench = three_peer_bench()
    bench.store.settings = replace(SETTINGS, max_peer_down_s=3)
    bench.store.replicas[REGION].settings = bench.store.settings
    lead(bench)
    acknowledge_all(bench)
    for _ in range(4):
        bench.store.tick()
        acknowledge_all(bench)
    report = bench.store.build_region_report(REGION)
    assert report is not None
    assert report.down == ((Peer(5, 3), 4),)


def test_written_bytes_are_reported_once() -> None:
    bench = single_peer_bench()
    bench.write(Write((Put(b"ab", b"cde"), Delete(b"x"))))
    report, again = bench.store.build_region_report(REGION), bench.store.build_region_report(REGION)
    assert report is not None
    assert again is not None
    assert (report.written_bytes, report.written_keys) == (6, 2)
    assert (again.written_bytes, again.written_keys) == (0, 0)


# ---- creating and destroying replicas ----


def newcomer() -> Store:
    return Store(2, SETTINGS, lambda n: 0)


HEARTBEAT = Envelope(
    REGION, Epoch(1, 4), Peer(3, 1), Peer(6, 2, RegionPeerRole.LEARNER), Message(MessageKind.HEARTBEAT, 3, 6, 6)
)


def test_a_message_makes_a_replica_and_a_snapshot_fills_it() -> None:
    store, state = newcomer(), Memory()
    store.step(HEARTBEAT)
    said = list(store.ready(state))
    assert said[0].work.has_record
    assert not store.replicas[REGION].region.is_initialized
    region = Region(REGION, b"", b"", Epoch(1, 4), (Peer(3, 1), Peer(6, 2, RegionPeerRole.LEARNER)))
    meta = SnapshotMeta(9, 6, raft_configuration(region))
    store.step(replace(HEARTBEAT, message=Message(MessageKind.SNAPSHOT, 3, 6, 6, snapshot=meta), region=region))
    (work,) = [said.work for said in store.ready(state)]
    assert work.install
    assert work.region == region
    assert work.applied == 9
    assert work.ready is not None
    assert not store.replicas[REGION].has_ready(), "the replica must pause while a snapshot is being installed"
    store.on_snapshot_installed(REGION, 6, work.ready.number)
    assert store.replicas[REGION].raft.applied == 9


@pytest.mark.parametrize("kind", [MessageKind.APPEND_REPLY, MessageKind.HEARTBEAT_REPLY, MessageKind.TIMEOUT_NOW])
def test_only_leader_and_candidate_messages_create_a_replica(kind: MessageKind) -> None:
    store = newcomer()
    store.step(replace(HEARTBEAT, message=Message(kind, 3, 6, 6)))
    assert store.replicas == {}


def test_a_snapshot_over_another_region_is_refused() -> None:
    bench = single_peer_bench(b"", b"m")
    wide = Region(8, b"", b"", Epoch(1, 2), (Peer(20, 3), Peer(21, 1)))
    meta = SnapshotMeta(9, 6, raft_configuration(wide))
    message = Message(MessageKind.SNAPSHOT, 20, 21, 6, snapshot=meta)
    bench.step(Envelope(8, wide.epoch, Peer(20, 3), Peer(21, 1), message, wide))
    assert not bench.store.replicas[8].region.is_initialized
    assert any("overlaps" in note for note in bench.notes)


def test_destroyed_peer_is_not_recreated() -> None:
    bench = three_peer_bench()
    bench.step(from_peer(4, None, Epoch(1, 4)))
    assert bench.works[-1].destroyed
    assert bench.store.replicas == {}
    for peer_id in (2, 3):
        bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, peer_id, 9), to=Peer(peer_id, 1)))
        assert bench.store.replicas == {}
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, 9, 9), Epoch(1, 5), Peer(9, 1)))
    assert bench.store.replicas[REGION].me.id == 9


def test_stale_removal_notice_is_ignored() -> None:
    bench = three_peer_bench()
    bench.step(from_peer(4, None, Epoch(1, 2)))
    assert REGION in bench.store.replicas


def test_a_newer_peer_of_the_region_replaces_an_old_one() -> None:
    bench = three_peer_bench()
    envelope = from_peer(4, Message(MessageKind.HEARTBEAT, 4, 9, 9), Epoch(1, 7), Peer(9, 1))
    bench.step(envelope)
    assert bench.works[-1].destroyed
    bench.step(envelope)
    assert bench.store.replicas[REGION].me.id == 9
    assert not bench.store.replicas[REGION].region.is_initialized


def test_removed_peer_gets_a_removal_notice() -> None:
    bench = three_peer_bench()
    removed = Envelope(REGION, Epoch(1, 2), Peer(99, 4), Peer(3, 1), Message(MessageKind.PRE_VOTE, 99, 3, 9, 20, 9))
    (told,) = bench.step(removed)
    assert told.message is None
    assert told.to == Peer(99, 4)
    assert told.epoch == Epoch(1, 3)
    ahead = replace(removed, epoch=Epoch(1, 4))
    assert bench.step(ahead) == ()


def test_a_leader_tells_a_peer_that_it_removed() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    step = RegionStep(REGION, bench.region.epoch, 3, ChangePeers((PeerChange(ChangeKind.REMOVE, Peer(5, 3)),)))
    assert bench.store.apply_scheduling_step(step) == ""
    bench.turn()
    acknowledge_all(bench)
    assert bench.region.epoch == Epoch(1, 4)
    assert any(envelope.message is None and envelope.to.id == 5 for envelope in bench.sent)


def test_a_write_on_a_destroyed_replica_may_yet_be_applied_elsewhere() -> None:
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    bench.store.requests.write("write", GOOD, Write((Put(b"a", b""),)))
    bench.store.requests.read("read", GOOD)
    bench.step(from_peer(4, None, Epoch(1, 4)))
    assert dict(bench.outcomes) == {"write": RegionNotFound(REGION), "read": RegionNotFound(REGION)}


def test_a_leader_that_applies_its_own_removal_says_so_before_it_is_gone() -> None:
    """Otherwise a peer that does not know of the commit could wait forever for the removed leader's vote."""
    bench = three_peer_bench()
    lead(bench)
    acknowledge_all(bench)
    replica = bench.store.replicas[REGION]
    changes = (PeerChange(ChangeKind.REMOVE, Peer(3, 1)),)
    _, index = replica.raft.propose_change(to_configuration_change(changes), encode_change(changes, bench.region))
    bench.store._touched[REGION] = None
    bench.turn()
    acknowledge_all(bench)
    assert REGION not in bench.store.replicas
    told = [e.to.id for e in bench.sent if e.message and e.message.commit >= index]
    assert 4 in told


def test_messages_for_another_store_are_ignored() -> None:
    bench = three_peer_bench()
    bench.step(from_peer(4, Message(MessageKind.HEARTBEAT, 4, 3, 9), to=Peer(3, 8)))
    assert bench.store.replicas[REGION].raft.term < 9


# ---- the log ----


def test_fully_replicated_log_is_compacted() -> None:
    bench = single_peer_bench()
    for number in range(120):
        bench.write(Write((Put(b"%d" % number, b""),)))
    raft = bench.store.replicas[REGION].raft
    first = raft.first_index
    for _ in range(SETTINGS.log_gc_ticks):
        bench.store.tick()
    bench.turn()
    assert raft.first_index > first + 100
    assert any(work.compact_to for work in bench.works)


def test_long_log_is_compacted_in_batches() -> None:
    bench = single_peer_bench()
    writes = 3 * MAX_COMPACTION_ENTRIES
    for _ in range(writes):
        bench.write(Write((Put(b"k", b""),)))
    raft = bench.store.replicas[REGION].raft
    before = raft.first_index
    for _ in range(SETTINGS.log_gc_ticks):
        bench.store.tick()
    bench.turn()
    assert raft.first_index >= before + writes - SETTINGS.log_gc_threshold
    marks = [before - 1, *(work.compact_to for work in bench.works if work.compact_to)]
    assert max(after - one for one, after in pairwise(marks)) <= MAX_COMPACTION_ENTRIES + 1


def test_long_log_is_compacted_despite_a_silent_peer() -> None:
    bench = three_peer_bench()
    small = replace(SETTINGS, log_gc_count_limit=60)
    bench.store.replicas[REGION].settings = small
    lead(bench)
    raft = bench.store.replicas[REGION].raft

    def write_and_tick(count: int) -> None:
        for _ in range(count):
            assert bench.store.requests.write("write", GOOD, Write((Put(b"k", b""),))) is None
            bench.turn()
            acknowledge_all(bench)
        for _ in range(2 * small.raft.election_ticks):
            bench.store.tick()
            acknowledge_all(bench)

    write_and_tick(30)
    first = raft.first_index
    write_and_tick(10)
    assert raft.first_index == first, "a short log must be kept for the lagging peer 5"
    write_and_tick(60)
    assert raft.first_index > first + 30, "a long log must be compacted although peer 5 is silent"
