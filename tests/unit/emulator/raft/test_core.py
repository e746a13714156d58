"""Test the contract between the Raft core and its I/O layer.

Scenarios with several nodes are in tests/unit/emulator/raft/transcripts.
"""

from __future__ import annotations

import pytest

from drillyard.emulator.raft import (
    ChangeKind,
    Configuration,
    ConfigurationChange,
    HardState,
    LogEntry,
    MemberChange,
    Message,
    MessageKind,
    ProgressState,
    ProposalDropped,
    Raft,
    RaftInvariantError,
    RaftNotLeader,
    RaftOptions,
    RaftRole,
    Ready,
    RestoredRaftState,
    SnapshotMeta,
)

THREE = Configuration(frozenset({1, 2, 3}))


def make(restored: RestoredRaftState | None = None, options: RaftOptions | None = None, node: int = 1) -> Raft:
    return Raft(node, restored or RestoredRaftState(THREE), options or RaftOptions(), lambda n: 0)


def role_of(raft: Raft) -> RaftRole:
    return raft.role


def process_ready(raft: Raft) -> list[Ready]:
    """Process and return all pending `Ready` batches, as if disk writes were instant."""
    done = []
    while raft.has_ready():
        ready = raft.ready()
        raft.mark_persisted(ready.number)
        for entry in ready.committed:
            if entry.change is not None:
                raft.apply_change(entry.change)
            raft.applied_to(entry.index)
        done.append(ready)
    return done


def sent(readys: list[Ready]) -> list[Message]:
    return [message for ready in readys for message in ready.messages + ready.deferred]


def lead(raft: Raft) -> list[Message]:
    """Elect node 1 of three and commit its no-op entry. Return the messages that it sent."""
    raft.campaign()
    outgoing = sent(process_ready(raft))
    raft.step(Message(MessageKind.PRE_VOTE_REPLY, 2, 1, raft.term + 1))
    outgoing += sent(process_ready(raft))
    raft.step(Message(MessageKind.VOTE_REPLY, 2, 1, raft.term))
    outgoing += sent(process_ready(raft))
    acknowledge(raft, 2, raft.last_index)
    assert role_of(raft) is RaftRole.LEADER
    assert raft.commit == raft.last_index
    return outgoing + sent(process_ready(raft))


def acknowledge(raft: Raft, node: int, index: int) -> None:
    raft.step(Message(MessageKind.APPEND_REPLY, node, 1, raft.term, index))


# ---- a group of one ----------------------------------------------------------------------------------------------


def test_a_single_voter_elects_itself_and_commits_as_soon_as_it_is_durable() -> None:
    raft = make(RestoredRaftState(Configuration(frozenset({1}))))
    raft.campaign()
    ready = raft.ready()
    assert ready.hard_state == HardState(1, 1, 0)
    assert role_of(raft) is RaftRole.CANDIDATE
    raft.mark_persisted(ready.number)
    assert role_of(raft) is RaftRole.LEADER
    assert raft.propose(b"apple") == (1, 2)
    ready = raft.ready()
    assert [entry.data for entry in ready.entries] == [b"", b"apple"]
    assert (ready.committed, raft.commit) == ((), 0)
    raft.mark_persisted(ready.number)
    assert [entry.data for entry in raft.ready().committed] == [b"", b"apple"]


def test_a_single_voter_answers_reads_without_asking_anybody() -> None:
    raft = make(RestoredRaftState(Configuration(frozenset({1}))))
    raft.campaign()
    raft.mark_persisted(raft.ready().number)
    raft.read_index(b"early")
    mark = raft.ready()
    assert mark.reads == (), "no entry of the current term is committed yet"
    raft.mark_persisted(mark.number)
    assert [read.context for read in raft.ready().reads] == [b"early"]
    raft.read_index(b"late")
    assert [(read.context, read.index) for read in raft.ready().reads] == [(b"late", 1)]


# ---- the disk ----------------------------------------------------------------------------------------------------


def test_acknowledgements_wait_for_all_earlier_writes() -> None:
    raft = make(node=2)
    raft.step(Message(MessageKind.APPEND, 1, 2, 1, 0, 0, 0, (LogEntry(1, 1, b"a"),)))
    first = raft.ready()
    assert [message.kind for message in first.deferred] == [MessageKind.APPEND_REPLY]
    raft.step(Message(MessageKind.APPEND, 1, 2, 1, 1, 1, 1))
    second = raft.ready()
    assert not second.must_persist
    assert [message.index for message in second.deferred] == [1], (
        "a repeated acknowledgement must also wait for the disk"
    )
    assert not second.committed, "the entry is committed, but not yet persisted locally"
    raft.mark_persisted(second.number)
    assert [entry.index for entry in raft.ready().committed] == [1]
    raft.step(Message(MessageKind.APPEND, 1, 2, 1, 1, 1, 1))
    assert [message.index for message in raft.ready().messages] == [1], "nothing to wait for"


def test_a_commit_index_alone_is_not_written() -> None:
    raft = make(node=2)
    raft.step(Message(MessageKind.APPEND, 1, 2, 1, 0, 0, 0, (LogEntry(1, 1, b"a"),)))
    process_ready(raft)
    raft.step(Message(MessageKind.HEARTBEAT, 1, 2, 1, commit=1))
    readys = process_ready(raft)
    assert not any(ready.must_persist for ready in readys)
    assert raft.applied == 1
    raft.step(Message(MessageKind.APPEND, 1, 2, 1, 1, 1, 1, (LogEntry(1, 2, b"b"),)))
    assert raft.ready().hard_state == HardState(1, 0, 1)


def test_a_disk_that_lost_something_stops_the_node() -> None:
    with pytest.raises(RaftInvariantError):
        make(RestoredRaftState(THREE, HardState(3, 1, 5), entries=(LogEntry(3, 1),)))
    with pytest.raises(RaftInvariantError):
        make(RestoredRaftState(THREE, applied=4))
    raft = make(node=2)
    with pytest.raises(RaftInvariantError, match="data was lost"):
        raft.step(Message(MessageKind.HEARTBEAT, 1, 2, 1, commit=9))


def test_answers_of_older_terms_do_not_count() -> None:
    raft = make(RestoredRaftState(THREE, HardState(4, 0, 0)))
    lead(raft)
    raft.propose(b"x")
    raft.read_index(b"r")
    context = next(one.context for one in sent(process_ready(raft)) if one.kind is MessageKind.HEARTBEAT)
    raft.step(Message(MessageKind.APPEND_REPLY, 2, 1, 4, 2))
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 2, 1, 4, context=context))
    assert raft.commit == 1
    assert not [read for ready in process_ready(raft) for read in ready.reads]


def test_two_leaders_in_one_term_stop_the_node() -> None:
    raft = make(node=3)
    raft.step(Message(MessageKind.HEARTBEAT, 1, 3, 1))
    with pytest.raises(RaftInvariantError, match="two leaders"):
        raft.step(Message(MessageKind.HEARTBEAT, 2, 3, 1))


def test_committed_entries_are_delivered_in_limited_batches() -> None:
    raft = make(options=RaftOptions(max_committed_bytes=100), node=2)
    entries = tuple(LogEntry(1, index, b"x" * 50) for index in range(1, 5))
    raft.step(Message(MessageKind.APPEND, 1, 2, 1, 0, 0, 4, entries))
    assert [len(ready.committed) for ready in process_ready(raft) if ready.committed] == [1, 1, 1, 1]


def test_api_misuse_raises() -> None:
    raft = make()
    with pytest.raises(ValueError, match="has not been delivered"):
        raft.applied_to(1)
    with pytest.raises(ValueError, match="not applied"):
        raft.compact(1)
    with pytest.raises(ValueError, match="filled in"):
        raft.step(Message(MessageKind.SNAPSHOT, 2, 1, 1))


# ---- elections ---------------------------------------------------------------------------------------------------


def test_vote_request_is_ignored_under_a_live_leader_unless_forced() -> None:
    raft = make(node=2)
    raft.step(Message(MessageKind.HEARTBEAT, 1, 2, 1))
    process_ready(raft)
    raft.step(Message(MessageKind.VOTE, 3, 2, 2))
    raft.step(Message(MessageKind.PRE_VOTE, 3, 2, 2))
    assert (raft.term, raft.has_ready()) == (1, False)
    raft.step(Message(MessageKind.VOTE, 3, 2, 2, forced=True))
    assert [message.kind for message in sent(process_ready(raft))] == [MessageKind.VOTE_REPLY]
    assert raft.term == 2


def test_after_the_minimum_timeout_a_candidate_is_heard() -> None:
    raft = Raft(2, RestoredRaftState(THREE), RaftOptions(), lambda n: n - 1)
    raft.step(Message(MessageKind.HEARTBEAT, 1, 2, 1))
    for _ in range(10):
        raft.tick()
    raft.step(Message(MessageKind.VOTE, 3, 2, 2))
    assert raft.term == 2


def test_election_timeouts_are_randomised() -> None:
    def ticks_until_campaign(draw: int) -> int:
        raft = Raft(1, RestoredRaftState(THREE), RaftOptions(), lambda n: draw)
        for tick in range(1, 100):
            raft.tick()
            if raft.role is not RaftRole.FOLLOWER:
                return tick
        return 0

    assert [ticks_until_campaign(draw) for draw in (0, 4, 9)] == [10, 14, 19]


def run_simultaneous_pre_votes() -> list[RaftRole]:
    """Start simultaneous pre-votes on two of three nodes, with the third down. Return their final roles."""
    nodes = {node: make(node=node) for node in (1, 2)}
    for raft in nodes.values():
        raft.campaign()
    while outgoing := [message for raft in nodes.values() for message in sent(process_ready(raft))]:
        for message in outgoing:
            if message.to in nodes:
                nodes[message.to].step(message)
    return [raft.role for raft in nodes.values()]


def test_simultaneous_pre_votes_elect_one_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_simultaneous_pre_votes() == [RaftRole.FOLLOWER, RaftRole.LEADER]
    monkeypatch.setattr(Raft, "_wins_pre_vote_tie", lambda raft, rival: False)
    assert run_simultaneous_pre_votes() == [RaftRole.CANDIDATE, RaftRole.CANDIDATE]


@pytest.mark.parametrize(
    ("rival", "ticks", "is_refused"),
    [
        pytest.param(Message(MessageKind.PRE_VOTE, 1, 2, 1), 0, True, id="rival with a lower id"),
        pytest.param(Message(MessageKind.PRE_VOTE, 3, 2, 1), 0, False, id="rival with a higher id"),
        pytest.param(Message(MessageKind.PRE_VOTE, 1, 2, 1), 4, True, id="own pre-vote is recent"),
        pytest.param(Message(MessageKind.PRE_VOTE, 1, 2, 1), 5, False, id="own pre-vote is old"),
        pytest.param(Message(MessageKind.PRE_VOTE, 1, 2, 1, 1, 1), 0, False, id="rival with a longer log"),
        pytest.param(Message(MessageKind.VOTE, 1, 2, 1), 0, False, id="rival is already a candidate"),
    ],
)
def test_pre_vote_tie_breaking(rival: Message, ticks: int, is_refused: bool) -> None:
    raft = make(node=2)
    raft.campaign()
    process_ready(raft)
    for _ in range(ticks):
        raft.tick()
    raft.step(rival)
    assert [message.reject for message in sent(process_ready(raft))] == [is_refused]


@pytest.mark.parametrize("configuration", [Configuration(), Configuration(frozenset({2}), frozenset({1}))])
def test_non_voter_does_not_campaign(configuration: Configuration) -> None:
    raft = make(RestoredRaftState(configuration))
    raft.campaign()
    for _ in range(100):
        raft.tick()
    assert (raft.role, raft.term) == (RaftRole.FOLLOWER, 0)


def test_nobody_campaigns_before_applying_the_changes_that_are_committed() -> None:
    change = ConfigurationChange((MemberChange(ChangeKind.REMOVE, 3),))
    raft = make(
        RestoredRaftState(THREE, HardState(1, 0, 2), entries=(LogEntry(1, 1), LogEntry(1, 2, b"", change)), applied=1)
    )
    raft.campaign()
    raft.step(Message(MessageKind.TIMEOUT_NOW, 2, 1, 1))
    assert role_of(raft) is RaftRole.FOLLOWER
    process_ready(raft)
    raft.campaign()
    assert role_of(raft) is RaftRole.PRE_CANDIDATE
    assert {message.to for message in sent(process_ready(raft))} == {2}


def test_vote_replies_for_another_term_are_ignored() -> None:
    raft = make(RestoredRaftState(THREE, HardState(5, 0, 0)))
    raft.campaign()
    raft.step(Message(MessageKind.PRE_VOTE_REPLY, 2, 1, 9))
    assert role_of(raft) is RaftRole.PRE_CANDIDATE
    raft.step(Message(MessageKind.PRE_VOTE_REPLY, 2, 1, 6))
    process_ready(raft)
    assert (raft.role, raft.term) == (RaftRole.CANDIDATE, 6)
    raft.step(Message(MessageKind.VOTE_REPLY, 2, 1, 5))
    assert role_of(raft) is RaftRole.CANDIDATE


# ---- proposals and replication -----------------------------------------------------------------------------------


def test_follower_rejects_requests_with_a_leader_hint() -> None:
    raft = make(node=2)
    raft.step(Message(MessageKind.HEARTBEAT, 1, 2, 1))
    for request in (
        lambda: raft.propose(b"x"),
        lambda: raft.read_index(b"r"),
        lambda: raft.transfer_leader(2),
        lambda: raft.propose_change(ConfigurationChange()),
    ):
        with pytest.raises(RaftNotLeader) as refusal:
            request()
        assert refusal.value.leader == 1
    assert raft.progress() == {}


def test_proposals_are_batched_into_one_append_per_follower() -> None:
    raft = make()
    lead(raft)
    raft.step(Message(MessageKind.APPEND_REPLY, 3, 1, 1, 1))
    process_ready(raft)
    for text in (b"a", b"b", b"c"):
        raft.propose(text)
    appends = [message for message in raft.ready().messages if message.kind is MessageKind.APPEND]
    assert [(message.to, len(message.entries)) for message in appends] == [(2, 3), (3, 3)]


def test_only_urgent_commits_are_announced_immediately() -> None:
    raft = make(options=RaftOptions(heartbeat_ticks=1))
    lead(raft)
    raft.propose(b"x", is_urgent=False)
    process_ready(raft)
    acknowledge(raft, 2, 2)
    assert (raft.commit, sent(process_ready(raft))) == (2, [])
    raft.tick()
    assert [(one.kind, one.commit) for one in sent(process_ready(raft)) if one.to == 2] == [(MessageKind.HEARTBEAT, 2)]
    raft.propose(b"y")
    raft.propose(b"z", is_urgent=False)
    process_ready(raft)
    acknowledge(raft, 2, 4)
    assert [(one.kind, one.commit) for one in sent(process_ready(raft)) if one.to == 2] == [(MessageKind.APPEND, 4)]


def test_appends_in_flight_are_limited() -> None:
    raft = make(options=RaftOptions(max_inflight=2))
    lead(raft)
    for _ in range(5):
        raft.propose(b"x")
        process_ready(raft)
    assert raft.progress()[2].next == 4, "two appends are in flight"
    acknowledge(raft, 2, 3)
    appends = [one for one in sent(process_ready(raft)) if one.to == 2 and one.entries]
    assert [(one.entries[0].index, one.entries[-1].index) for one in appends] == [(4, 6)]


def test_a_long_tail_is_cut_into_appends_of_limited_size() -> None:
    raft = make(options=RaftOptions(max_append_bytes=300))
    lead(raft)
    for _ in range(6):
        raft.propose(b"x" * 100)
    sizes = [len(one.entries) for one in sent(process_ready(raft)) if one.to == 2 and one.entries]
    assert sizes == [1, 1, 1, 1, 1, 1] or sum(sizes) == 6
    assert max(sizes) <= 2


def test_unreachable_follower_is_probed() -> None:
    raft = make()
    lead(raft)
    raft.propose(b"x")
    process_ready(raft)
    raft.report_unreachable(2)
    assert (raft.progress()[2].state, raft.progress()[2].next) == (ProgressState.PROBE, 2)
    raft.report_unreachable(9)


def test_the_leaders_own_copy_counts_when_it_is_durable() -> None:
    raft = make()
    lead(raft)
    raft.propose(b"x")
    ready = raft.ready()
    acknowledge(raft, 2, 2)
    assert raft.commit == 1
    raft.mark_persisted(ready.number)
    assert raft.commit == 2


def test_proposals_are_refused_while_leadership_is_transferred() -> None:
    raft = make()
    lead(raft)
    raft.transfer_leader(3)
    assert raft.transferee == 3
    with pytest.raises(ProposalDropped, match="transferred to 3"):
        raft.propose(b"x")
    with pytest.raises(ProposalDropped, match="transferred to 3"):
        raft.propose_change(ConfigurationChange())
    raft.transfer_leader(1)
    assert raft.transferee == 0
    raft.propose(b"x")


# ---- reads -------------------------------------------------------------------------------------------------------


def test_reads_between_two_readys_share_one_round() -> None:
    raft = make()
    lead(raft)
    for name in (b"a", b"b", b"c"):
        raft.read_index(name)
    rounds = [one for one in sent(process_ready(raft)) if one.kind is MessageKind.HEARTBEAT]
    assert sorted(one.to for one in rounds) == [2, 3]
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 2, 1, 1, context=rounds[0].context))
    reads = [(read.context, read.index) for ready in process_ready(raft) for read in ready.reads]
    assert reads == [(b"a", 1), (b"b", 1), (b"c", 1)]


def test_a_lost_round_is_repeated_by_the_next_heartbeat_and_later_reads_have_to_wait_for_another() -> None:
    raft = make()
    lead(raft)
    raft.read_index(b"a")
    process_ready(raft)
    assert raft.has_read_in_flight
    raft.read_index(b"b")
    assert sent(process_ready(raft)) == []
    raft.tick()
    raft.tick()
    again = [one for one in sent(process_ready(raft)) if one.kind is MessageKind.HEARTBEAT]
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 3, 1, 1, context=again[0].context))
    readys = process_ready(raft)
    assert [read.context for ready in readys for read in ready.reads] == [b"a"]
    second = [one for one in sent(readys) if one.kind is MessageKind.HEARTBEAT]
    assert second[0].context != again[0].context
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 3, 1, 1, context=again[0].context))  # a late duplicate
    assert not [read for ready in process_ready(raft) for read in ready.reads]
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 3, 1, 1, context=second[0].context))
    assert [read.context for ready in process_ready(raft) for read in ready.reads] == [b"b"]
    assert not raft.has_read_in_flight


def test_reads_are_aborted_when_leadership_is_lost() -> None:
    raft = make()
    lead(raft)
    raft.read_index(b"a")
    process_ready(raft)
    raft.read_index(b"b")
    raft.step(Message(MessageKind.HEARTBEAT, 3, 1, 2))
    assert [context for ready in process_ready(raft) for context in ready.aborted_reads] == [b"a", b"b"]


# ---- snapshots and membership ------------------------------------------------------------------------------------


def test_a_snapshot_replaces_log_state_and_membership() -> None:
    raft = make(RestoredRaftState(Configuration()), node=4)
    four = Configuration(frozenset({1, 2, 3, 4}))
    raft.step(Message(MessageKind.SNAPSHOT, 1, 4, 3, snapshot=SnapshotMeta(7, 2, four)))
    raft.step(Message(MessageKind.APPEND, 1, 4, 3, 7, 2, 8, (LogEntry(3, 8, b"x"),)))
    raft.campaign()
    assert role_of(raft) is RaftRole.FOLLOWER, "the node must not campaign before the snapshot is durable"
    ready = raft.ready()
    assert ready.snapshot is not None
    assert (ready.snapshot.index, ready.hard_state, ready.committed) == (7, HardState(3, 0, 8), ())
    assert [message.index for message in ready.deferred] == [7, 8]
    raft.mark_persisted(ready.number)
    assert raft.applied == 7
    assert [entry.index for entry in raft.ready().committed] == [8]
    assert (raft.configuration, raft.snapshot_meta()) == (four, SnapshotMeta(7, 2, four))


def test_a_snapshot_that_says_nothing_new_is_only_acknowledged() -> None:
    restored = RestoredRaftState(
        THREE, HardState(2, 0, 2), entries=tuple(LogEntry(2, at) for at in (1, 2, 3)), applied=2
    )
    raft = make(restored, node=2)
    for index in (1, 3):
        raft.step(Message(MessageKind.SNAPSHOT, 1, 2, 2, snapshot=SnapshotMeta(index, 2, THREE)))
    readys = process_ready(raft)
    assert not any(ready.snapshot for ready in readys)
    assert [message.index for message in sent(readys)] == [2, 3]
    assert (raft.commit, raft.first_index) == (3, 1)


def test_one_change_at_a_time_and_none_before_the_old_entries_are_applied() -> None:
    add = ConfigurationChange((MemberChange(ChangeKind.ADD_LEARNER, 4),))
    raft = make(RestoredRaftState(THREE, HardState(1, 0, 0), entries=(LogEntry(1, 1, b"", add),)))
    raft.campaign()
    process_ready(raft)
    raft.step(Message(MessageKind.PRE_VOTE_REPLY, 2, 1, 2))
    process_ready(raft)
    raft.step(Message(MessageKind.VOTE_REPLY, 2, 1, 2))
    with pytest.raises(ProposalDropped, match="not applied"):
        raft.propose_change(add)
    process_ready(raft)
    acknowledge(raft, 2, 2)
    process_ready(raft)
    assert raft.configuration.learners == {4}
    assert raft.propose_change(ConfigurationChange((MemberChange(ChangeKind.ADD_VOTER, 4),)), b"why") == (2, 3)
    with pytest.raises(ProposalDropped, match="not applied"):
        raft.propose_change(add)


def test_change_rejected_by_the_caller_has_no_effect() -> None:
    raft = make()
    lead(raft)
    raft.propose_change(ConfigurationChange((MemberChange(ChangeKind.REMOVE, 3),)))
    ready = raft.ready()
    raft.mark_persisted(ready.number)
    acknowledge(raft, 2, 2)
    raft.applied_to(raft.ready().committed[-1].index)
    assert raft.configuration == THREE
    raft.propose_change(ConfigurationChange((MemberChange(ChangeKind.REMOVE, 2),)))


def test_a_leader_without_a_vote_steps_down_after_telling_the_others() -> None:
    raft = make()
    lead(raft)
    raft.propose_change(ConfigurationChange((MemberChange(ChangeKind.ADD_LEARNER, 1),)))
    process_ready(raft)
    assert role_of(raft) is RaftRole.LEADER
    raft.read_index(b"a")
    acknowledge(raft, 2, 2)
    readys = process_ready(raft)
    assert role_of(raft) is RaftRole.FOLLOWER
    assert any(one.kind is MessageKind.APPEND and one.commit == 2 and one.to == 2 for one in sent(readys))
    assert [context for ready in readys for context in ready.aborted_reads] == [b"a"]


def test_compaction_keeps_the_term_of_the_last_removed_entry() -> None:
    raft = make()
    lead(raft)
    for _ in range(3):
        raft.propose(b"x" * 10)
    process_ready(raft)
    acknowledge(raft, 2, 4)
    process_ready(raft)
    before = raft.log_bytes
    raft.compact(3)
    assert (raft.first_index, raft.last_index, raft.term_at(3), raft.term_at(2)) == (4, 4, 1, None)
    assert raft.log_bytes < before
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 3, 1, 1))
    raft.step(Message(MessageKind.APPEND_REPLY, 3, 1, 1, 0, reject=True))
    assert [one.kind for one in sent(process_ready(raft)) if one.to == 3] == [MessageKind.SNAPSHOT]
    raft.report_snapshot(3, ok=False)
    assert raft.progress()[3].state is ProgressState.PROBE


def test_a_silent_follower_that_needs_a_snapshot_gets_it_when_it_answers() -> None:
    raft = make(options=RaftOptions(max_inflight=1))
    lead(raft)
    acknowledge(raft, 3, 1)
    for _ in range(3):
        raft.propose(b"x")
        process_ready(raft)
    acknowledge(raft, 2, 2)
    process_ready(raft)
    acknowledge(raft, 2, 4)
    process_ready(raft)
    acknowledge(raft, 3, 2)
    for _ in range(RaftOptions().election_ticks):
        raft.tick()
    raft.compact(4)
    raft.ready()
    assert not raft.has_ready(), "there is nothing to do until the follower answers"
    raft.step(Message(MessageKind.HEARTBEAT_REPLY, 3, 1, 1))
    assert [one.kind for one in sent(process_ready(raft))] == [MessageKind.SNAPSHOT]
