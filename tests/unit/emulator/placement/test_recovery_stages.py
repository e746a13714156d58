"""Test how PD turns store reports into plans during an unsafe recovery."""

from __future__ import annotations

from itertools import count

from drillyard.emulator.placement.cluster import RegionTree
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.recovery.cleanup import find_conflicting_regions
from drillyard.emulator.placement.recovery.stages import RecoveryStage, UnsafeRecovery
from drillyard.emulator.placement.steps import SECOND_NS
from drillyard.wire import keys, metapb, pdpb


def replica(region_id, stores, start=b"", end=b"", *, version=5, last=10, **flags):
    report = pdpb.PeerReport(**flags)
    report.raft_state.last_index, report.raft_state.hard_state.term = last, 6
    region = report.region_state.region
    region.id, region.start_key, region.end_key = region_id, start, end
    region.region_epoch.version, region.region_epoch.conf_ver = version, 5
    region.peers.extend(metapb.Peer(id=10 * region_id + at, store_id=at) for at in stores)
    return report


class Rounds:
    """Drives a recovery in which stores 1 and 2 are alive and stores 3 to 5 have failed."""

    def __init__(self, failed=frozenset({3, 4, 5}), ids=None):
        self.recovery = UnsafeRecovery(failed, (1, 2), (ids or count(100)).__next__, 0, 600)
        self.plans = {at: self.recovery.on_heartbeat(at, None, 0) for at in (1, 2)}

    def report(self, first, second=()):
        step = self.plans[1].step
        assert self.recovery.on_heartbeat(1, pdpb.StoreReport(step=step, peer_reports=first), 0) is None
        last = self.recovery.on_heartbeat(2, pdpb.StoreReport(step=step, peer_reports=second), 0)
        self.plans = {1: self.recovery.on_heartbeat(1, None, 0), 2: last}
        return self.recovery.stage


def test_nothing_is_changed_where_a_quorum_is_left():
    rounds = Rounds()
    assert rounds.report([replica(7, (1, 2, 3))], [replica(7, (1, 2, 3))]) is RecoveryStage.FINISHED
    assert rounds.plans == {1: None, 2: None}


def test_the_longest_log_leads_and_demotes_the_failed_voters():
    rounds, everywhere = Rounds(), (1, 2, 3, 4, 5)
    assert rounds.report([replica(7, everywhere)], [replica(7, everywhere, last=11)]) is RecoveryStage.FORCE
    assert rounds.plans[2].force_leader == pdpb.ForceLeader(failed_stores=(3, 4, 5), enter_force_leaders=(7,))
    assert rounds.plans[1].HasField("force_leader")
    assert rounds.report([], [replica(7, everywhere, is_force_leader=True)]) is RecoveryStage.DEMOTE
    assert [peer.id for peer in rounds.plans[2].demotes[0].failed_voters] == [73, 74, 75]
    assert rounds.report([], [replica(7, (1, 2), is_force_leader=True)]) is RecoveryStage.EXIT
    assert rounds.report([], [replica(7, (1, 2))]) is RecoveryStage.FINISHED


def test_auto_detect_takes_unknown_stores_for_failed():
    rounds = Rounds(frozenset())
    rounds.report([replica(7, (1, 8, 9))])
    assert list(rounds.plans[1].force_leader.failed_stores) == [8, 9]


def test_the_target_of_a_merge_is_forced_before_its_source():
    rounds = Rounds()
    both = [replica(7, (1, 3, 4), end=b"m"), replica(8, (1, 3, 4), b"m", has_commit_merge=True)]
    assert rounds.report(both) is RecoveryStage.FORCE_MERGING
    assert list(rounds.plans[1].force_leader.enter_force_leaders) == [8]


def test_an_outdated_replica_is_removed_and_its_keys_get_an_empty_region():
    rounds, table = Rounds(), keys.encode(b"t" + ((1 << 63) + 42).to_bytes(8))
    newer = replica(8, (2,), end=table, version=6)
    assert rounds.report([replica(7, (1, 3, 4))], [newer]) is RecoveryStage.DEMOTE
    assert list(rounds.plans[1].tombstones) == [7]
    assert rounds.report([], [newer]) is RecoveryStage.CREATE
    (made,) = rounds.plans[2].creates
    assert (made.id, made.start_key, made.end_key, made.peers[0].store_id) == (100, table, b"", 2)
    assert rounds.report([], [newer, replica(100, (2,), table, version=1)]) is RecoveryStage.FINISHED
    assert rounds.recovery.progress_report(0)[-1]["details"] == [
        "affected table ids: 42",
        "newly created empty regions: 100",
    ]

    known = RegionTree()
    known.put(newer.region_state.region)
    known.put(replica(7, (3, 4, 5), table, version=6).region_state.region)
    assert find_conflicting_regions(rounds.recovery.result, known, HeartbeatCache()) == [7]


def test_key_range_gap_is_filled_once_ids_are_available():
    rounds = Rounds(ids=iter((0, 0, 100, 101)))
    assert rounds.report([]) is RecoveryStage.CREATE
    assert not rounds.plans[1].creates
    assert rounds.report([]) is RecoveryStage.CREATE
    assert rounds.plans[1].creates[0].id == 100


def test_no_region_is_made_over_a_replica_that_may_still_serve():
    rounds = Rounds()
    reports = [replica(7, (1, 2, 3))], [replica(8, (2,), end=b"m", version=6)]
    assert rounds.report(*reports) is RecoveryStage.EXIT
    assert rounds.report(*reports) is RecoveryStage.FAILED
    assert rounds.recovery.progress_report(0)[-1]["info"].startswith("Unsafe recovery Failed: Find overlap peer")


def test_a_plan_is_repeated_and_a_silent_store_ends_in_a_failure():
    recovery = Rounds().recovery
    assert recovery.on_heartbeat(1, pdpb.StoreReport(step=9), 40 * SECOND_NS) is None
    assert recovery.on_heartbeat(1, None, 41 * SECOND_NS) == pdpb.RecoveryPlan(step=1)
    recovery.on_heartbeat(1, pdpb.StoreReport(step=1), 42 * SECOND_NS)
    assert recovery.progress_report(43 * SECOND_NS)[-1] == {
        "info": "Collecting reports from alive stores(1/2)",
        "time": "1970-01-01 00:00:43.000",
        "details": [
            "Stores that have not dispatched plan: ",
            "Stores that have reported to PD: 1",
            "Stores that have not reported to PD: 2",
        ],
    }
    assert recovery.on_heartbeat(1, None, 601 * SECOND_NS) == pdpb.RecoveryPlan(step=2)
    assert recovery.progress_report(682 * SECOND_NS)[-1]["info"].startswith("Unsafe recovery Failed: Exceeds timeout")
