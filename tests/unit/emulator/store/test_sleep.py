"""Test when regions hibernate and wake, and that no store failure leaves a hibernating region leaderless."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace
from sleepers import ELECTION, HEARTBEAT, SETTINGS, TickedCluster

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import ChangeKind, LogEntry, Message, MessageKind, RaftInvariantError
from drillyard.emulator.store import elections as campaigns_module
from drillyard.emulator.store import hibernation
from drillyard.emulator.store import store_liveness as neighbours_module
from drillyard.emulator.store.commands import WriteApplied
from drillyard.emulator.store.elections import MAX_ELECTION_WINDOW
from drillyard.emulator.store.hibernation import MAX_WAKING_LEADERS, HibernationManager
from drillyard.emulator.store.messages import Envelope
from drillyard.emulator.store.region import PeerChange
from drillyard.emulator.store.steps import ChangePeers, RegionStep, TransferLeader
from drillyard.emulator.store.store_liveness import (
    StoreAlarm,
    StoreFailure,
    StoreLivenessMonitor,
    StorePulse,
    region_fingerprint,
)


@pytest.fixture
def cluster() -> TickedCluster:
    cluster = TickedCluster()
    cluster.fall_asleep()
    return cluster


def leader_of(cluster: TickedCluster) -> int:
    leader = cluster.leader()
    assert leader is not None
    return leader.id


def other_than(*stores: int) -> int:
    return next(store_id for store_id in (1, 2, 3) if store_id not in stores)


# ---- entering hibernation ----


def test_an_idle_region_sleeps_on_all_its_stores_and_is_quiet(cluster: TickedCluster) -> None:
    terms, sent = cluster.terms(), cluster.sent
    cluster.tick(600)
    assert cluster.all_asleep()
    assert (cluster.terms(), cluster.sent) == (terms, sent)


def test_hibernation_can_be_disabled() -> None:
    cluster = TickedCluster(settings=replace(SETTINGS, hibernate=False))
    cluster.tick(100)
    assert not cluster.asleep()
    assert cluster.pulses == 0


def test_pulse_count_is_independent_of_the_region_count() -> None:
    cluster = TickedCluster(regions=40)
    cluster.fall_asleep()
    before = cluster.pulses
    cluster.tick(10 * HEARTBEAT)
    assert cluster.pulses - before == 10 * 6


def test_the_region_with_work_stays_awake_and_the_others_sleep() -> None:
    cluster = TickedCluster(regions=5)
    cluster.fall_asleep()
    for _ in range(5 * ELECTION):
        assert isinstance(cluster.write()[0], WriteApplied)
        cluster.tick()
        assert not cluster.asleep(100)
        assert all(cluster.asleep(region_id) == {1, 2, 3} for region_id in (101, 102, 103, 104))
    cluster.fall_asleep()


def test_leader_with_a_lagging_peer_does_not_hibernate(cluster: TickedCluster) -> None:
    leader, follower = leader_of(cluster), other_than(leader_of(cluster))
    cluster.cut = {(leader, follower)}
    assert isinstance(cluster.write()[0], WriteApplied)  # committed with the other follower
    cluster.tick(3 * ELECTION)
    assert leader not in cluster.asleep()


def test_follower_with_an_uncommitted_entry_does_not_hibernate(cluster: TickedCluster) -> None:
    """The follower has an uncommitted entry, and a leader without that entry asks it to hibernate."""
    leader, follower = leader_of(cluster), other_than(leader_of(cluster))
    replicas = cluster.replicas()
    raft, asked = replicas[leader].raft, replicas[follower]
    entry = LogEntry(raft.term, raft.last_index + 1, b"")
    append = Message(
        MessageKind.APPEND, raft.node, asked.me.id, raft.term, raft.last_index, raft.term, raft.commit, (entry,)
    )
    ask = Message(MessageKind.HEARTBEAT, raft.node, asked.me.id, raft.term, commit=raft.commit)
    for message in (append, ask):
        envelope = Envelope(100, asked.region.epoch, replicas[leader].me, asked.me, message, rest=message is ask)
        cluster.there[follower].step(envelope)
        cluster.down.add(leader)  # keep the leader from responding
        cluster.settle()
    assert follower not in cluster.asleep()


def test_one_lost_answer_keeps_the_leader_awake_until_it_is_given_again(cluster: TickedCluster) -> None:
    leader, follower = leader_of(cluster), other_than(leader_of(cluster))
    cluster.write()
    cluster.tick(ELECTION - 2)
    cluster.cut = {(follower, leader)}
    cluster.tick(4)
    assert leader not in cluster.asleep()
    assert follower in cluster.asleep()
    cluster.cut = set()
    cluster.fall_asleep()


# ---- waking ----


def test_a_write_and_a_read_are_served_without_a_tick(cluster: TickedCluster) -> None:
    assert isinstance(cluster.write()[0], WriteApplied)
    assert not cluster.asleep()
    cluster.fall_asleep()
    assert cluster.is_served()
    assert not cluster.asleep()


def test_pd_step_wakes_the_region(cluster: TickedCluster) -> None:
    leader = leader_of(cluster)
    replica = cluster.there[leader].replicas[100]
    target = replica.region.peer_on(other_than(leader))
    assert target is not None
    assert (
        cluster.there[leader].apply_scheduling_step(
            RegionStep(100, replica.region.epoch, replica.me.id, TransferLeader(target))
        )
        == ""
    )
    cluster.settle()
    assert leader_of(cluster) == target.store_id
    cluster.fall_asleep()


def test_a_step_that_is_declined_wakes_nobody(cluster: TickedCluster) -> None:
    replica = cluster.there[leader_of(cluster)].replicas[100]
    step = RegionStep(100, replica.region.epoch, replica.me.id, TransferLeader(replica.me))
    assert cluster.there[leader_of(cluster)].apply_scheduling_step(step) == "the peer is already the leader"
    assert cluster.all_asleep()


@pytest.mark.parametrize("kind", [MessageKind.PRE_VOTE, MessageKind.HEARTBEAT_REPLY, MessageKind.APPEND_REPLY])
def test_ordinary_raft_message_wakes_the_region(cluster: TickedCluster, kind: MessageKind) -> None:
    leader, sender = leader_of(cluster), other_than(leader_of(cluster))
    replicas = cluster.replicas()
    term = replicas[leader].raft.term
    message = Message(kind, replicas[sender].me.id, replicas[leader].me.id, term)
    envelope = Envelope(100, replicas[leader].region.epoch, replicas[sender].me, replicas[leader].me, message)
    cluster.there[leader].step(envelope)
    assert leader not in cluster.asleep()
    cluster.fall_asleep()
    assert cluster.terms() == {100: term}


# ---- store failures ----


def kill_and_restart_at_once(cluster: TickedCluster, leader: int) -> None:
    cluster.kill(leader)
    cluster.restart(leader)


def pause_and_go_on(cluster: TickedCluster, leader: int) -> None:
    cluster.down.add(leader)
    cluster.tick(4 * ELECTION)
    cluster.down.discard(leader)


def cut_off_and_heal(cluster: TickedCluster, leader: int) -> None:
    cluster.part(leader)
    cluster.tick(6 * ELECTION)
    assert leader_of(cluster) != leader
    cluster.cut.clear()


def cut_one_link_and_heal(cluster: TickedCluster, leader: int) -> None:
    other = other_than(leader)
    cluster.cut = {(leader, other), (other, leader)}
    cluster.tick(6 * ELECTION)
    cluster.cut.clear()


def cut_the_way_out_and_heal(cluster: TickedCluster, leader: int) -> None:
    cluster.cut = {(leader, other_than(leader)), (leader, other_than(leader, other_than(leader)))}
    cluster.tick(6 * ELECTION)
    cluster.cut.clear()


def cut_the_way_in_and_heal(cluster: TickedCluster, leader: int) -> None:
    cluster.cut = {(other_than(leader), leader), (other_than(leader, other_than(leader)), leader)}
    cluster.tick(6 * ELECTION)
    cluster.cut.clear()


def restart_a_follower(cluster: TickedCluster, leader: int) -> None:
    cluster.kill(other_than(leader))
    cluster.tick(3 * ELECTION)
    cluster.restart(other_than(leader))


def restart_all(cluster: TickedCluster, leader: int) -> None:
    for store_id in (1, 2, 3):
        cluster.kill(store_id)
    for store_id in (1, 2, 3):
        cluster.restart(store_id)


def break_all_connections(cluster: TickedCluster, leader: int) -> None:
    terms = cluster.terms()
    for store in cluster.there.values():
        for other in cluster.there:
            if other != store.id:
                store.report_unreachable(other)
    cluster.tick(3 * ELECTION)
    assert cluster.terms() == terms, "a pulse should clear the suspicion without an election"


FAULTS = (
    kill_and_restart_at_once,
    pause_and_go_on,
    cut_off_and_heal,
    cut_one_link_and_heal,
    cut_the_way_out_and_heal,
    cut_the_way_in_and_heal,
    restart_a_follower,
    restart_all,
    break_all_connections,
)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("trouble", FAULTS)
def test_region_recovers_and_hibernates_after_a_fault(trouble: Callable[[TickedCluster, int], None], seed: int) -> None:
    cluster = TickedCluster(seed=seed)
    cluster.fall_asleep()
    trouble(cluster, leader_of(cluster))
    cluster.until(cluster.is_served, 4 * ELECTION)
    cluster.until(cluster.all_asleep, 8 * ELECTION)
    leaders = {store_id for store_id, replica in cluster.replicas().items() if replica.is_leader}
    assert len(leaders) == 1, "a deposed leader is still hibernating"


@pytest.mark.parametrize("seed", range(20))
def test_killed_leader_is_replaced_quickly(seed: int) -> None:
    cluster = TickedCluster(seed=seed)
    cluster.fall_asleep()
    cluster.kill(leader_of(cluster))
    # Allow two heartbeat intervals for detection, one election timeout, and one tick for each of the two voters.
    assert cluster.until(cluster.is_served) <= 2 * HEARTBEAT + ELECTION + 2


@pytest.mark.parametrize("seed", range(20))
def test_region_recovers_quickly_after_a_leader_restart(seed: int) -> None:
    cluster = TickedCluster(seed=seed)
    cluster.fall_asleep()
    leader = leader_of(cluster)
    cluster.kill(leader)
    cluster.restart(leader)
    assert cluster.until(cluster.is_served) <= 2 * HEARTBEAT + ELECTION + 2


@pytest.mark.parametrize("seed", range(20))
def test_paused_leader_is_replaced_within_two_election_timeouts(seed: int) -> None:
    cluster = TickedCluster(seed=seed)
    cluster.fall_asleep()
    cluster.down.add(leader_of(cluster))
    assert cluster.until(cluster.is_served) <= 2 * ELECTION + 3


def test_a_lost_store_costs_each_of_its_regions_one_election_and_the_rest_none() -> None:
    cluster = TickedCluster(regions=60)
    cluster.until(cluster.all_asleep, 8 * ELECTION)
    lost = {
        region_id for region_id in cluster.ids if (store := cluster.leader(region_id)) is not None and store.id == 1
    }
    assert lost
    before = cluster.terms()
    cluster.kill(1)
    for _ in range(4 * ELECTION):
        cluster.tick()
        assert {region_id for region_id in cluster.ids if cluster.asleep(region_id) != {2, 3}} <= lost, (
            "regions led by other stores must not wake"
        )
    assert cluster.all_asleep(), "a dead store must not keep the others awake"
    after = cluster.terms()
    assert {region_id for region_id in cluster.ids if after[region_id] != before[region_id]} == lost
    assert all(after[region_id] == before[region_id] + 1 for region_id in lost)
    sent = cluster.sent
    cluster.tick(10 * ELECTION)
    assert cluster.sent == sent
    cluster.restart(1)
    cluster.until(cluster.all_asleep, 8 * ELECTION)
    assert cluster.terms() == after


def test_leaders_wake_in_batches_when_a_store_returns() -> None:
    cluster = TickedCluster(regions=4 * MAX_WAKING_LEADERS)
    cluster.until(cluster.all_asleep, 8 * ELECTION)
    cluster.kill(1)
    cluster.tick(4 * ELECTION)
    cluster.restart(1)
    for _ in range(ELECTION):
        cluster.tick()
        leaders = [(cluster.leader(region_id), region_id) for region_id in cluster.ids]
        awake = sum(store is None or not store.replicas[region_id].rest.is_asleep for store, region_id in leaders)
        assert awake <= 2 * MAX_WAKING_LEADERS, "each of the two other stores may wake only a limited number of leaders"
    assert all(1 in cluster.asleep(region_id) for region_id in cluster.ids), (
        "leaders must contact the restarted store before its replicas time out"
    )


def test_elections_are_throttled_and_failed_ones_do_not_block_others() -> None:
    cluster = TickedCluster(regions=3 * MAX_ELECTION_WINDOW)
    campaigns = 0
    for _ in range(3 * ELECTION):
        before = cluster.elections
        cluster.tick()
        campaigns = max(campaigns, cluster.elections - before)
    assert campaigns <= 3 * 2 * MAX_ELECTION_WINDOW  # three stores, two vote requests per election
    assert all(cluster.leader(region_id) is not None for region_id in cluster.ids)
    cluster.part(1)  # store 1 can no longer win an election
    cluster.tick(6 * ELECTION)
    cluster.cut.clear()
    cluster.until(cluster.all_asleep, 20 * ELECTION)


def test_overloaded_machine_elects_all_leaders_in_time() -> None:
    cluster = TickedCluster(regions=300, messages_a_tick=60)
    cluster.until(lambda: all(cluster.leader(region_id) is not None for region_id in cluster.ids), 40 * ELECTION)


def test_without_a_quorum_nobody_sleeps(cluster: TickedCluster) -> None:
    leader = leader_of(cluster)
    for store_id in {1, 2, 3} - {leader}:
        cluster.kill(store_id)
    cluster.tick(6 * ELECTION)
    assert not cluster.asleep()
    assert cluster.leader() is None


# ---- reports to PD ----


def test_hibernating_leader_reports_down_peers(cluster: TickedCluster) -> None:
    leader, follower = leader_of(cluster), other_than(leader_of(cluster))
    store = cluster.there[leader]
    store.take_regions_to_report()
    cluster.kill(follower)
    cluster.tick(40)
    assert cluster.asleep() == {1, 2, 3} - {follower}
    assert not store.take_regions_to_report(), "the peer should not count as down yet"
    cluster.tick(20)
    assert store.take_regions_to_report() == {100}
    cluster.tick(30)
    report = store.build_region_report(100)
    assert report is not None
    assert [(peer.store_id, seconds) for peer, seconds in report.down] == [(follower, 9)]
    assert leader in cluster.asleep(), "a report must not wake the leader"
    cluster.restart(follower)
    cluster.tick(3)
    assert store.take_regions_to_report() == {100}
    report = store.build_region_report(100)
    assert report is not None
    assert report.down == ()


# ---- planted bugs ----


def _follower_sleeps_with_an_open_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    original = HibernationManager._maybe_hibernate_follower
    monkeypatch.setattr(
        HibernationManager,
        "_maybe_hibernate_follower",
        lambda sleep, replica, _: original(sleep, replica, replica.raft.last_index),
    )
    monkeypatch.setattr(Raft, "is_settled", property(lambda raft: raft.leader != 0))


def _pulse_hides_a_dead_store(monkeypatch: pytest.MonkeyPatch) -> None:
    original = StoreLivenessMonitor.tick

    def tick(neighbours: StoreLivenessMonitor) -> list[StoreAlarm]:
        for neighbour in neighbours._neighbours.values():
            neighbour.last_contact, neighbour.suspected = neighbours.ticks + 1, None
        return original(neighbours)

    monkeypatch.setattr(StoreLivenessMonitor, "tick", tick)


def _leader_sleeps_over_a_lagging_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HibernationManager, "_is_region_idle", lambda sleep, replica: replica.raft.is_settled)
    monkeypatch.setattr(HibernationManager, "_can_leader_hibernate", lambda sleep, replica: True)


def _leader_sleeps_without_a_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hibernation, "has_quorum", lambda configuration, nodes: True)


def _digest_says_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(neighbours_module, "region_fingerprint", lambda region_id, term: 0)


def _silence_wakes_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HibernationManager, "_handle_store_failure", lambda sleep, alarm, box: None)


def _leaders_of_returned_store_sleep_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HibernationManager, "_wake_waiting_leaders", lambda sleep: None)


def _everybody_wakes_for_one_dead_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HibernationManager, "can_reach_quorum", lambda sleep, replica: False)


def _all_greet_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hibernation, "MAX_WAKING_LEADERS", 1000)


def _campaigns_without_a_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaigns_module, "MIN_ELECTION_WINDOW", MAX_ELECTION_WINDOW)


def _time_stands_still(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HibernationManager, "catch_up_clock", lambda sleep, replica: None)


def _sleeper_ignores_its_deposition(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HibernationManager, "before_step", lambda sleep, replica, envelope: None)
    monkeypatch.setattr(HibernationManager, "after_step", lambda sleep, replica, envelope: None)


PLANTED = (
    _follower_sleeps_with_an_open_entry,
    _pulse_hides_a_dead_store,
    _leader_sleeps_over_a_lagging_peer,
    _leader_sleeps_without_a_quorum,
    _digest_says_nothing,
    _silence_wakes_nobody,
    _leaders_of_returned_store_sleep_on,
    _everybody_wakes_for_one_dead_store,
    _all_greet_at_once,
    _campaigns_without_a_window,
    _time_stands_still,
    _sleeper_ignores_its_deposition,
)


def run_hibernation_tests() -> None:
    """Run the hibernation tests on a few seeds. Each planted bug must make at least one of them fail."""
    for seed in range(3):
        for trouble in FAULTS:
            test_region_recovers_and_hibernates_after_a_fault(trouble, seed)
        test_killed_leader_is_replaced_quickly(seed)
        test_paused_leader_is_replaced_within_two_election_timeouts(seed)
        test_region_recovers_quickly_after_a_leader_restart(seed)
    for check in (
        test_leader_with_a_lagging_peer_does_not_hibernate,
        test_follower_with_an_uncommitted_entry_does_not_hibernate,
        test_without_a_quorum_nobody_sleeps,
        test_hibernating_leader_reports_down_peers,
        test_one_lost_answer_keeps_the_leader_awake_until_it_is_given_again,
    ):
        cluster = TickedCluster()
        cluster.fall_asleep()
        check(cluster)
    test_a_lost_store_costs_each_of_its_regions_one_election_and_the_rest_none()
    test_leaders_wake_in_batches_when_a_store_returns()
    test_overloaded_machine_elects_all_leaders_in_time()
    test_only_a_query_response_clears_a_suspicion()
    test_digest_mismatch_triggers_a_query_without_waking_regions()


@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_shows(bug: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    with pytest.raises((AssertionError, RaftInvariantError)):
        run_hibernation_tests()


# ---- store liveness ----


def follower_monitor() -> StoreLivenessMonitor:
    watch = StoreLivenessMonitor(1, SETTINGS.raft, 50)
    watch.add_hibernating_follower(7, 5, 2)
    watch.add_hibernating_follower(8, 6, 2)
    return watch


def next_query(watch: StoreLivenessMonitor) -> StorePulse:
    watch.tick()
    (pulse,) = watch.take_due_pulses()
    return pulse


def test_only_a_query_response_clears_a_suspicion() -> None:
    for says_more in (False, True):
        watch, other = follower_monitor(), StoreLivenessMonitor(2, SETTINGS.raft, 50)
        watch.mark_suspected(2)
        question = next_query(watch)
        answer = other.respond_to_query(question, [(7, 5), (9, 9)])
        watch.on_pulse(answer if says_more else StorePulse(2, 1, 0))
        assert watch.regions_not_led_by_sender(answer) == (8,)
        alarms = [alarm.trouble for _ in range(2 * HEARTBEAT) for alarm in watch.tick()]
        assert alarms == ([] if says_more else [StoreFailure.SILENT])


def test_digest_mismatch_triggers_a_query_without_waking_regions() -> None:
    watch = follower_monitor()
    alarms, asked = [], []
    for _ in range(ELECTION + 2):
        watch.on_pulse(StorePulse(2, 1, 12345))
        alarms += watch.tick()
        asked += [pulse for pulse in watch.take_due_pulses() if pulse.trusted]
    assert alarms == []
    assert len(asked) == 1
    assert set(asked[0].trusted) == {region_fingerprint(7, 5), region_fingerprint(8, 6)}


def test_hibernating_peer_discovers_its_removal() -> None:
    """The leader still leads the region, but the querying peer is no longer a member (simulation seed 710487)."""
    cluster = TickedCluster(regions=8)  # the leader's store must lead other regions too, or it would send no pulses
    cluster.fall_asleep()
    leader = leader_of(cluster)
    gone = other_than(leader)
    replica = cluster.there[leader].replicas[100]
    removed = PeerChange(ChangeKind.REMOVE, cluster.there[gone].replicas[100].me)
    cluster.part(gone)
    assert (
        cluster.there[leader].apply_scheduling_step(
            RegionStep(100, replica.region.epoch, replica.me.id, ChangePeers((removed,)))
        )
        == ""
    )
    cluster.settle()
    assert replica.region.peer_on(gone) is None
    cluster.cut.clear()
    for _ in range(5 * ELECTION):
        for store in cluster.there.values():
            store.tick()
        cluster.settle()
    assert 100 not in cluster.there[gone].replicas


def test_empty_store_responds_to_pulses() -> None:
    """Otherwise the leader would consider the store silent and hibernate without ever sending it a replica."""
    leader, empty = StoreLivenessMonitor(1, SETTINGS.raft, 50), StoreLivenessMonitor(2, SETTINGS.raft, 50)
    leader.track_stores((2,))
    for _ in range(ELECTION + 1):
        leader.tick()
        empty.tick()
    assert leader.is_silent(2)
    leader.add_hibernating_leader(7, 5, (1, 2))
    woken: list[int] = []
    for _ in range(2 * HEARTBEAT):
        for pulse in leader.take_due_pulses():
            empty.on_pulse(pulse)
        for pulse in empty.take_due_pulses():
            woken += leader.on_pulse(pulse)
        leader.tick()
        empty.tick()
    assert woken == [7]


def test_stores_without_shared_hibernating_regions_send_no_pulses() -> None:
    one = StoreLivenessMonitor(1, SETTINGS.raft, 50)
    for _ in range(2 * ELECTION):
        one.tick()
        one.on_pulse(StorePulse(2, 1, 0))
        assert one.ticks <= ELECTION or one.take_due_pulses() == []


def test_hibernating_follower_without_a_leader_wakes(cluster: TickedCluster) -> None:
    """The follower must wake even if its leader stepped down silently and no peer starts an election."""
    leader, other = leader_of(cluster), other_than(leader_of(cluster))
    cluster.replicas()[leader].raft._become_follower(cluster.replicas()[leader].raft.term, 0)
    cluster.there[leader]._hibernation.wake(cluster.replicas()[leader])
    for store_id in {1, 2, 3} - {other}:
        cluster.there[store_id]._hibernation._hibernate(cluster.replicas()[store_id])  # keep the other replicas idle
    cluster.until(lambda: other not in cluster.asleep(), 3 * ELECTION)


def test_digests_tell_regions_and_terms_apart() -> None:
    seen = set()
    for region_id in range(1, 200):
        for term in range(5, 10):
            watch = StoreLivenessMonitor(1, SETTINGS.raft, 50)
            watch.add_hibernating_leader(region_id, term, (1, 2))
            for _ in range(HEARTBEAT):
                watch.tick()
            seen.add(watch.take_due_pulses()[0].digest)
    assert len(seen) == 199 * 5


@pytest.mark.parametrize("regions", [1, 12])
def test_a_leader_that_was_deposed_and_removed_in_its_sleep_leaves(regions: int) -> None:
    cluster = TickedCluster(regions)
    cluster.fall_asleep()
    old = cluster.leader()
    cluster.down.add(old.id)
    cluster.until(cluster.is_served)
    new = cluster.leader()
    replica = new.replicas[100]
    for kind in (ChangeKind.ADD_LEARNER, ChangeKind.REMOVE):
        change = ChangePeers((PeerChange(kind, old.replicas[100].me),))
        assert new.apply_scheduling_step(RegionStep(100, replica.region.epoch, replica.me.id, change)) == ""
        cluster.tick(HEARTBEAT)
    cluster.fall_asleep()
    cluster.down.clear()
    cluster.until(lambda: 100 not in old.replicas, 3 * ELECTION)


def test_a_restart_long_ago_does_not_delay_the_next_election() -> None:
    """A restarted replica refuses to vote for some ticks, and may hibernate before they have passed."""

    def ticks_until_served(*, is_restarted: bool) -> int:
        cluster = TickedCluster(30)
        cluster.fall_asleep()
        if is_restarted:
            cluster.kill(1)
            cluster.tick(4 * ELECTION)
            cluster.restart(1)
        cluster.tick(10 * ELECTION)
        cluster.kill(2)
        return cluster.until(lambda: all(cluster.leader(region_id) for region_id in cluster.ids))

    assert ticks_until_served(is_restarted=True) == ticks_until_served(is_restarted=False)


def test_hibernation_does_not_shorten_a_lease_promise(cluster: TickedCluster) -> None:
    store = next(store for store in cluster.there.values() if not store.is_leader_of(100))
    replica = store.replicas[100]
    store._hibernation.catch_up_clock(replica)
    replica.raft._promised_ticks = 7
    cluster.tick(3)
    store._hibernation.wake(replica)
    replica.tick()  # the tick that wakes a replica also counts as its first tick
    assert replica.raft.promised_ticks == 7 - 3
