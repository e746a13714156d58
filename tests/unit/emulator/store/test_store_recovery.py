"""Unsafe recovery with the pure stores and PD's pure stages. Stores are lost after each message of a change."""

from __future__ import annotations

from itertools import combinations, count, pairwise

import pytest
from sleepers import Night

from drillyard.emulator.placement.recovery.stages import RecoveryStage, UnsafeRecovery
from drillyard.emulator.raft.types import ChangeKind
from drillyard.emulator.store.errors import RecoveryInProgress
from drillyard.emulator.store.recovery import FORCE_LEADER_TIMEOUT_MS
from drillyard.emulator.store.recovery_plans import ForceLeaderPlan, is_force_leader
from drillyard.emulator.store.region import Epoch, Peer, PeerChange, Region, RegionPeerRole, SplitIds
from drillyard.emulator.store.steps import ChangePeers, Merge, RegionStep, Split
from drillyard.emulator.tikv.recovery import pack_report, unpack_recovery_plan

BOUNDS = {100: (b"", b"m"), 101: (b"m", b"")}


class TwoRegions(Night):
    """With a learner on the fourth of four stores."""

    def region(self, region_id):
        roles = {4: RegionPeerRole.LEARNER} if self.stores == 4 else {}
        peers = (Peer(10 * region_id + at, at, roles.get(at, RegionPeerRole.VOTER)) for at in range(1, self.stores + 1))
        return Region(region_id, *BOUNDS[region_id], Epoch(2, 2), tuple(peers))


def settled(stores=3):
    night = TwoRegions(regions=2, stores=stores)
    night.fall_asleep()
    return night


def recover(night, failed):
    for store_id in failed:
        night.kill(store_id)
    alive, reports = sorted(set(night.there) - set(failed)), {}
    recovery = UnsafeRecovery(set(failed), alive, count(5000).__next__, 0, 600)
    for at in alive:
        night.there[at].recovery.on_report = lambda *report, at=at: reports.update({at: pack_report(*report)})

    def has_ended():
        for at in alive:
            if (plan := recovery.on_heartbeat(at, reports.pop(at, None), night.ticks * 10**8)) is not None:
                night.there[at].recovery.begin(unpack_recovery_plan(plan))
        return not recovery.is_running

    night.until(has_ended, 300)
    assert recovery.stage is RecoveryStage.FINISHED
    assert recovery.history[-1]["details"] == ["no newly created empty regions"]
    night.until(lambda: serves_all_keys(night, alive))
    return [stage["info"] for stage in recovery.history]


def serves_all_keys(night, alive):
    served = []
    for store in (night.there[at] for at in alive):
        for replica in tuple(store.replicas.values()):
            answers = []
            outcome = store.requests.read(answers.append, night.context(store, replica.region.id))
            night.settle()
            served += [(each.region.start, each.region.end) for each in (outcome, *answers) if hasattr(each, "index")]
    served.sort()
    return bool(served) and served[0][0] == served[-1][1] == b"" and all(a[1] == b[0] for a, b in pairwise(served))


def merge(night):
    return Merge(night.region(101))


def split(night):
    return Split((b"c",), (SplitIds(200, tuple(range(2001, 2001 + night.stores))),))


def swap(night):
    follower = next(peer for peer in night.region(100).peers if peer.store_id != night.leader().id)
    return ChangePeers((PeerChange(ChangeKind.ADD_VOTER, Peer(1004, 4)), PeerChange(ChangeKind.ADD_LEARNER, follower)))


@pytest.mark.parametrize(("change", "stores"), [(merge, 3), (split, 3), (swap, 4), (merge, 5)])
def test_every_key_is_served_again_wherever_a_change_was_cut_off(change, stores):
    stages = set()
    for alive in combinations(range(1, stores + 1), (stores - 1) // 2):
        for messages in range(0, 12 * stores, 1 if stores < 5 else 5):
            night = settled(stores)
            replica = night.leader().replicas[100]
            assert not night.leader().apply_step(RegionStep(100, replica.region.epoch, replica.me.id, change(night)))
            night.room = messages
            night.settle()
            night.queue.clear()
            stages.update(recover(night, set(night.there) - set(alive)))
    assert ("Unsafe recovery enters force leader for commit merge stage" in stages) == (change is merge)


def test_a_force_leader_refuses_clients_and_gives_up_when_pd_has_forgotten_it():
    night = settled()
    night.kill(1)
    night.kill(2)
    store = night.there[3]
    store.recovery.begin(ForceLeaderPlan(2, frozenset({1, 2}), (100,)))
    night.until(lambda: is_force_leader(store.replicas[100]))
    assert store.requests.read(None, night.context(store)) == RecoveryInProgress(100)
    assert store.requests.refusal(night.context(store)) == RecoveryInProgress(100)
    night.tick(FORCE_LEADER_TIMEOUT_MS // night.settings.tick_ms + 1)
    assert night.leader() is None
    assert not store.replicas[100].raft.failed


def test_a_region_that_has_a_quorum_is_not_forced():
    night, lines = settled(), []
    store = night.there[3]
    store.recovery.on_line = lines.append
    store.recovery.begin(ForceLeaderPlan(2, frozenset({1}), (100,)))
    night.tick()
    assert [line.message for line in lines if line.is_warning] == [
        "Unsafe recovery, reject pre force leader due to has quorum"
    ]
    assert night.is_served()
