"""Planted bugs for the Raft core. Each patch breaks one Raft rule in a plausible way.

`expected` lists the invariants that may detect the bug, and `seeds` is the maximum number of seeds to try.

Three other rules matter too rarely for a practical number of seeds, so they have direct tests: a node with an
unapplied membership change does not campaign (test_core), responses from older terms are ignored (test_core), and a
write batch that was overwritten while in flight makes nothing durable (test_log).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import pytest
from msgspec.structs import replace
from raft_groups import RaftScale

from drillyard.emulator.placement.replication import ReplicationDriver, SnapshotPolicy
from drillyard.emulator.raft import (
    Configuration,
    ConfigurationChange,
    HardState,
    LogEntry,
    Message,
    MessageKind,
    ProgressState,
    Raft,
    RaftOptions,
    RaftRole,
    Ready,
    RestoredRaftState,
    core,
    leadership,
)
from drillyard.emulator.raft import configuration as arithmetic
from drillyard.emulator.raft.leadership import Leadership
from drillyard.emulator.raft.log import EntryLog
from drillyard.emulator.simulation.world import FaultRates

Patch = Callable[[pytest.MonkeyPatch], None]

SAFETY = frozenset(
    {
        "election safety",
        "leader completeness",
        "log matching",
        "state machine safety",
        "one vote a term",
        "linearizable history",
        "a member stopped itself",
    }
)


@dataclass(frozen=True, slots=True)
class Planted:
    name: str
    patch: Patch
    seeds: int
    expected: frozenset[str] = SAFETY
    scale: RaftScale | None = None


def _double_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Raft._on_vote_request

    def vote_for_everyone(raft: Raft, message: Message) -> None:
        if message.kind is MessageKind.VOTE:
            raft._vote = 0
        original(raft, message)

    monkeypatch.setattr(Raft, "_on_vote_request", vote_for_everyone)


def _vote_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Raft.__init__

    def begin(
        raft: Raft, node: int, restored: RestoredRaftState, options: RaftOptions, random_below: Callable[[int], int]
    ) -> None:
        state = HardState(restored.hard_state.term, 0, restored.hard_state.commit)
        original(raft, node, replace(restored, hard_state=state), options, random_below)

    monkeypatch.setattr(Raft, "__init__", begin)


def _term_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Raft.__init__

    def begin(
        raft: Raft, node: int, restored: RestoredRaftState, options: RaftOptions, random_below: Callable[[int], int]
    ) -> None:
        term = restored.entries[-1].term if restored.entries else restored.snapshot_term
        original(
            raft,
            node,
            replace(restored, hard_state=replace(restored.hard_state, term=term, vote=0)),
            options,
            random_below,
        )

    monkeypatch.setattr(Raft, "__init__", begin)


def _older_term_by_counting(monkeypatch: pytest.MonkeyPatch) -> None:
    def advance(leader: Leadership) -> bool:
        reached = arithmetic.quorum_value(leader._configuration, lambda node: leader.progress[node].match)
        leader._needs_flush = leader._needs_flush or reached > leader._log.commit
        return leader._log.commit_to(reached)

    monkeypatch.setattr(Leadership, "_advance_commit", advance)


def _read_without_round(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Leadership._start_read_batch

    def confirm_at_once(leader: Leadership) -> None:
        original(leader)
        for progress in leader.progress.values():
            progress.acknowledged_reads = leader._read_batch
        leader._confirm_reads()

    monkeypatch.setattr(Leadership, "_start_read_batch", confirm_at_once)


def _read_before_own_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Leadership, "has_committed_in_term", lambda leader: True)


def _acknowledge_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Raft.ready

    def send_at_once(raft: Raft) -> Ready:
        ready = original(raft)
        return replace(ready, messages=ready.messages + ready.deferred, deferred=())

    monkeypatch.setattr(Raft, "ready", send_at_once)


def _own_copy_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Leadership._append

    def count_at_once(
        leader: Leadership, data: bytes, change: ConfigurationChange | None, *, is_urgent: bool = True
    ) -> LogEntry:
        entry = original(leader, data, change, is_urgent=is_urgent)
        leader.progress[leader._node].match = entry.index
        return entry

    monkeypatch.setattr(Leadership, "_append", count_at_once)


def _one_majority_of_joint(monkeypatch: pytest.MonkeyPatch) -> None:
    def agreed(configuration: Configuration, value_of: Callable[[int], int]) -> int:
        return arithmetic.quorum_value(replace(configuration, outgoing=frozenset()), value_of)

    monkeypatch.setattr(leadership, "quorum_value", agreed)


def _elected_by_one_half_of_joint(monkeypatch: pytest.MonkeyPatch) -> None:
    def tally(configuration: Configuration, votes: dict[int, bool]) -> arithmetic.VoteResult:
        return arithmetic.tally_votes(replace(configuration, outgoing=frozenset()), votes)

    monkeypatch.setattr(core, "tally_votes", tally)


def _two_changes_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Leadership.propose_change

    def propose(leader: Leadership, change: ConfigurationChange, data: bytes, applied: int) -> LogEntry:
        leader._change_index = 0
        return original(leader, change, data, applied)

    monkeypatch.setattr(Leadership, "propose_change", propose)


def _no_log_check_on_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(EntryLog, "is_up_to_date", lambda log, index, term: True)


def _longer_log_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(EntryLog, "is_up_to_date", lambda log, index, term: index >= log.last_index)


def _no_consistency_check(monkeypatch: pytest.MonkeyPatch) -> None:
    original = EntryLog.maybe_append

    def accept(log: EntryLog, index: int, term: int, entries: tuple[LogEntry, ...]) -> bool:
        known = log.term_at(index)
        return original(log, index, term if known is None else known, entries)

    monkeypatch.setattr(EntryLog, "maybe_append", accept)


def _every_append_cuts(monkeypatch: pytest.MonkeyPatch) -> None:
    original = EntryLog.maybe_append

    def accept(log: EntryLog, index: int, term: int, entries: tuple[LogEntry, ...]) -> bool:
        if log.term_at(index) == term and index + len(entries) < log.last_index:
            log._truncate_from(index + len(entries) + 1)
        return original(log, index, term, entries)

    monkeypatch.setattr(EntryLog, "maybe_append", accept)


def _apply_before_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Raft, "_max_applicable_index", lambda raft: raft._log.stable)


def _old_snapshot_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    def install(raft: Raft, message: Message) -> None:
        assert message.snapshot is not None
        raft._on_leader_contact(message.sender)
        raft._log.restore(message.snapshot.index, message.snapshot.term)
        raft.configuration = message.snapshot.configuration
        raft._snapshot = message.snapshot
        raft._delivered_index = message.snapshot.index
        raft._acknowledge(message.sender, message.snapshot.index)

    monkeypatch.setattr(Raft, "_on_snapshot", install)


def _own_vote_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Raft._start_election

    def seek(raft: Raft, *, forced: bool) -> None:
        original(raft, forced=forced)
        if raft.role is RaftRole.CANDIDATE:
            raft._count_vote(raft.node, granted=True)

    monkeypatch.setattr(Raft, "_start_election", seek)


def _lost_probe_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Leadership.on_heartbeat_reply

    def hear(leader: Leadership, node: int, context: bytes) -> None:
        progress = leader.progress.get(node)
        if progress is None or progress.state is not ProgressState.PROBE:
            original(leader, node, context)
        else:
            progress.recent_active = True

    monkeypatch.setattr(Leadership, "on_heartbeat_reply", hear)


def _heartbeats_tell_no_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Leadership._build_heartbeat
    monkeypatch.setattr(Leadership, "_build_heartbeat", lambda leader, node: replace(original(leader, node), commit=0))


def _joint_learner_never_joins(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Leadership._set_configuration

    def adopt(leader: Leadership, configuration: Configuration) -> None:
        known = {node: progress for node, progress in leader.progress.items() if node != leader._node}
        original(leader, configuration)
        if known:
            for node in set(leader.progress) - set(known) - {leader._node}:
                leader.progress[node].probe_sent = True
                leader.progress[node].state = ProgressState.SNAPSHOT

    monkeypatch.setattr(Leadership, "_set_configuration", adopt)


def _send_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make `ReplicationDriver`, rather than the core, send votes and acknowledgements before they are persisted."""

    def carry_out(replication: ReplicationDriver, ready: Ready) -> None:
        original(replication, replace(ready, messages=ready.messages + ready.deferred, deferred=()))

    original = ReplicationDriver._handle_ready
    monkeypatch.setattr(ReplicationDriver, "_handle_ready", carry_out)


LIVENESS = frozenset({"liveness"})

# Fault profiles for bugs that need a rare coincidence. The unpatched core must pass under each profile.
SLOW_DISKS = RaftScale(
    voters=3,
    spares=0,
    fault_rates=FaultRates(fault_every_ms=60, failpoint=700, turn_us=100, sync_us=40_000),
    failpoint_faults=("crash",),
    options=RaftOptions(election_ticks=4, heartbeat_ticks=1),
    faults=("crash_leader", "cut_power", "cut_leader_off", "reconnect"),
)
ELECTION_CRASHES = RaftScale(
    voters=3,
    spares=0,
    clients=8,
    fault_rates=FaultRates(fault_every_ms=150, failpoint=950, turn_us=100, sync_us=10_000),
    failpoint_faults=("crash",),
    options=RaftOptions(election_ticks=6, heartbeat_ticks=1),
    faults=("cut_power", "crash_leader"),
)
DUELS = RaftScale(
    voters=3,
    spares=0,
    fault_rates=FaultRates(delay_us=20_000, straggling=25, duplication=100, fault_every_ms=60, failpoint=500),
    options=RaftOptions(election_ticks=3, heartbeat_ticks=1),
    faults=("crash_one", "cut_power", "cut_leader_off", "reconnect"),
)
SMALL_STEPS = RaftScale(
    voters=3,
    spares=0,
    clients=1,
    fault_phase_ms=3_000,
    fault_rates=FaultRates(delay_us=5_000, fault_every_ms=200, failpoint=950, turn_us=300, sync_us=5_000),
    failpoint_faults=("isolate",),
    snapshots=SnapshotPolicy(snapshot_every=1_000, log_kept=0),
    options=RaftOptions(election_ticks=3, heartbeat_ticks=1, max_append_bytes=1, max_inflight=1),
    faults=("crash_leader", "reconnect"),
)
DEPOSED = RaftScale(
    voters=3,
    spares=0,
    fault_rates=FaultRates(fault_every_ms=250, failpoint=500),
    failpoint_faults=("stall", "isolate"),
    faults=("stall_leader", "stall_leader", "cut_leader_off"),
)
CHANGES = RaftScale(
    voters=3,
    spares=2,
    fault_rates=FaultRates(delay_us=3_000, fault_every_ms=40, failpoint=900),
    failpoint_faults=("halve",),
    options=RaftOptions(election_ticks=4, heartbeat_ticks=1),
    faults=(*("change_membership",) * 6, "cut_in_two", "reconnect"),
)
REPLACEMENTS = RaftScale(
    voters=3,
    spares=2,
    fault_rates=FaultRates(delay_us=3_000, fault_every_ms=40, failpoint=900),
    failpoint_faults=("separate",),
    options=RaftOptions(election_ticks=4, heartbeat_ticks=1),
    faults=("replace_voters", "replace_voters", "reconnect"),
)
SLOW_REPLACEMENTS = replace(
    REPLACEMENTS, fault_rates=FaultRates(delay_us=3_000, fault_every_ms=40, failpoint=900, sync_us=30_000)
)
STRAGGLING_SNAPSHOTS = RaftScale(
    fault_rates=FaultRates(delay_us=20_000, loss=100, straggling=50, duplication=300, fault_every_ms=50),
    snapshots=SnapshotPolicy(snapshot_every=1, log_kept=2),
    faults=("cut_in_two", "crash_one", "reconnect", "reconnect", "compact"),
)

PLANTED = (
    Planted("two votes in a term", _double_vote, 20),
    Planted("vote forgotten on restart", _vote_forgotten, 20, scale=DUELS),
    Planted("term forgotten on restart", _term_forgotten, 40),
    Planted("older term committed by counting", _older_term_by_counting, 60, scale=SMALL_STEPS),
    Planted("read on a deposed leader", _read_without_round, 60, scale=DEPOSED),
    Planted("read before a commit in the current term", _read_before_own_commit, 60, scale=SLOW_DISKS),
    Planted("acknowledge before sync", _acknowledge_before_sync, 20, scale=SLOW_DISKS),
    Planted("the I/O layer sends before it syncs", _send_before_sync, 20, scale=SLOW_DISKS),
    Planted("leader counts its own copy before sync", _own_copy_before_sync, 60, scale=SLOW_DISKS),
    Planted("candidate wins before its own vote is on disk", _own_vote_before_sync, 100, scale=ELECTION_CRASHES),
    Planted("commit by one half of a joint configuration", _one_majority_of_joint, 60, scale=REPLACEMENTS),
    Planted("elected by one half of a joint configuration", _elected_by_one_half_of_joint, 60, scale=REPLACEMENTS),
    Planted("two membership changes at once", _two_changes_at_once, 60, scale=CHANGES),
    Planted("no log check on vote", _no_log_check_on_vote, 20),
    Planted("longer log wins over later term", _longer_log_wins, 60, scale=SMALL_STEPS),
    Planted("append without consistency check", _no_consistency_check, 20),
    Planted("every append truncates the log", _every_append_cuts, 10),
    Planted("apply before commit", _apply_before_commit, 10),
    Planted("old snapshot installed", _old_snapshot_installed, 60, scale=STRAGGLING_SNAPSHOTS),
    Planted("lost probe is not repeated", _lost_probe_not_repeated, 20, LIVENESS),
    Planted("heartbeats omit the commit index", _heartbeats_tell_no_commit, 20, LIVENESS),
    Planted("a new member receives no log", _joint_learner_never_joins, 60, LIVENESS, scale=CHANGES),
)
