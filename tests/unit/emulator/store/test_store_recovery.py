"""Test unsafe recovery with the store and PD logic together, failing stores at each point of a region change."""

from __future__ import annotations

from itertools import combinations, count, pairwise

import pytest
from sleepers import TickedCluster

from drillyard.emulator.placement.recovery.stages import RecoveryStage, UnsafeRecovery
from drillyard.emulator.raft.types import ChangeKind
from drillyard.emulator.store.errors import RecoveryInProgress
from drillyard.emulator.store.recovery import FORCE_LEADER_TIMEOUT_MS
from drillyard.emulator.store.recovery_plans import ForceLeaderPlan, is_force_leader
from drillyard.emulator.store.region import Epoch, Peer, PeerChange, Region, RegionPeerRole, SplitIds
from drillyard.emulator.store.steps import ChangePeers, Merge, RegionStep, Split
from drillyard.emulator.tikv.recovery import pack_report, unpack_recovery_plan

BOUNDS = {100: (b"", b"m"), 101: (b"m", b"")}


class TwoRegions(TickedCluster):
    """A cluster with two adjacent regions. If there are four stores, the fourth holds learners."""

    def region(self, region_id):
        roles = {4: RegionPeerRole.LEARNER} if self.stores == 4 else {}
        peers = (Peer(10 * region_id + at, at, roles.get(at, RegionPeerRole.VOTER)) for at in range(1, self.stores + 1))
        return Region(region_id, *BOUNDS[region_id], Epoch(2, 2), tuple(peers))


def settled(stores=3):
    cluster = TwoRegions(regions=2, stores=stores)
    cluster.fall_asleep()
    return cluster


def recover(cluster, failed):
    for store_id in failed:
        cluster.kill(store_id)
    alive, reports = sorted(set(cluster.there) - set(failed)), {}
    recovery = UnsafeRecovery(set(failed), alive, count(5000).__next__, 0, 600)
    for at in alive:
        cluster.there[at].recovery.on_report = lambda *report, at=at: reports.update({at: pack_report(*report)})

    def has_ended():
        for at in alive:
            if (plan := recovery.on_heartbeat(at, reports.pop(at, None), cluster.ticks * 10**8)) is not None:
                cluster.there[at].recovery.begin(unpack_recovery_plan(plan))
        return not recovery.is_running

    cluster.until(has_ended, 300)
    assert recovery.stage is RecoveryStage.FINISHED
    assert recovery.history[-1]["details"] == ["no newly created empty regions"]
    cluster.until(lambda: serves_all_keys(cluster, alive))
    return [stage["info"] for stage in recovery.history]


def serves_all_keys(cluster, alive):
    served = []
    for store in (cluster.there[at] for at in alive):
        for replica in tuple(store.replicas.values()):
            answers = []
            outcome = store.requests.read(answers.append, cluster.context(store, replica.region.id))
            cluster.settle()
            served += [(each.region.start, each.region.end) for each in (outcome, *answers) if hasattr(each, "index")]
    served.sort()
    return bool(served) and served[0][0] == served[-1][1] == b"" and all(a[1] == b[0] for a, b in pairwise(served))


def merge(cluster):
    return Merge(cluster.region(101))


def split(cluster):
    return Split((b"c",), (SplitIds(200, tuple(range(2001, 2001 + cluster.stores))),))


def swap(cluster):
    follower = next(peer for peer in cluster.region(100).peers if peer.store_id != cluster.leader().id)
    return ChangePeers((PeerChange(ChangeKind.ADD_VOTER, Peer(1004, 4)), PeerChange(ChangeKind.ADD_LEARNER, follower)))


@pytest.mark.parametrize(("change", "stores"), [(merge, 3), (split, 3), (swap, 4), (merge, 5)])
def test_every_key_is_served_again_wherever_a_change_was_cut_off(change, stores):
    stages = set()
    for alive in combinations(range(1, stores + 1), (stores - 1) // 2):
        for messages in range(0, 12 * stores, 1 if stores < 5 else 5):
            cluster = settled(stores)
            replica = cluster.leader().replicas[100]
            assert not cluster.leader().apply_scheduling_step(
                RegionStep(100, replica.region.epoch, replica.me.id, change(cluster))
            )
            cluster.room = messages
            cluster.settle()
            cluster.queue.clear()
            stages.update(recover(cluster, set(cluster.there) - set(alive)))
    assert ("Unsafe recovery enters force leader for commit merge stage" in stages) == (change is merge)


def test_a_force_leader_refuses_clients_and_gives_up_when_pd_has_forgotten_it():
    cluster = settled()
    cluster.kill(1)
    cluster.kill(2)
    store = cluster.there[3]
    store.recovery.begin(ForceLeaderPlan(2, frozenset({1, 2}), (100,)))
    cluster.until(lambda: is_force_leader(store.replicas[100]))
    assert store.requests.read(None, cluster.context(store)) == RecoveryInProgress(100)
    assert store.requests.context_error(cluster.context(store)) == RecoveryInProgress(100)
    cluster.tick(FORCE_LEADER_TIMEOUT_MS // cluster.settings.tick_ms + 1)
    assert cluster.leader() is None
    assert not store.replicas[100].raft.failed


def test_a_region_that_has_a_quorum_is_not_forced():
    cluster, lines = settled(), []
    store = cluster.there[3]
    store.recovery.on_line = lines.append
    store.recovery.begin(ForceLeaderPlan(2, frozenset({1}), (100,)))
    cluster.tick()
    assert [line.message for line in lines if line.is_warning] == [
        "Unsafe recovery, reject pre force leader due to has quorum"
    ]
    assert cluster.is_served()
