"""Test that running `Store.ticks_until_work` ticks together has the same effect as running them one by one."""

import pytest
from msgspec.structs import replace
from sleepers import ELECTION, SETTINGS, TickedCluster

from drillyard.emulator.raft.types import MessageKind
from drillyard.emulator.store.messages import Envelope


class BatchingCluster(TickedCluster):
    """A cluster whose stores wait for as many ticks as they may, as the server does."""

    def __post_init__(self):
        super().__post_init__()
        self.timers = dict.fromkeys(self.there, (1, 1))  # store ID -> (due tick, number of ticks)
        self.longest_batch = 0

    def tick(self, times=1):
        for _ in range(times):
            self.ticks += 1
            for store_id, store in self.there.items():
                due, count = self.timers[store_id]
                if due == self.ticks and store_id not in self.down:
                    store.tick(count)
                    self.longest_batch = max(self.longest_batch, count)
                    self.timers[store_id] = due + store.ticks_until_work, store.ticks_until_work
                    self.settle()


def both_clusters(heartbeat_ticks, seed, *, hibernate=False):
    settings = replace(SETTINGS, hibernate=hibernate, raft=replace(SETTINGS.raft, heartbeat_ticks=heartbeat_ticks))
    return [kind(regions=3, seed=seed, settings=settings, has_leases=True) for kind in (TickedCluster, BatchingCluster)]


def record_messages(cluster):
    """Return a list that receives (tick, message) for each message that the stores send."""
    sent, deliver = [], cluster._deliver
    cluster._deliver = lambda message: sent.append((cluster.ticks, message)) or deliver(message)
    return sent


def pre_votes(sent):
    return [(tick, one) for tick, one in sent if isinstance(one, Envelope) and one.message.kind is MessageKind.PRE_VOTE]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("heartbeat_ticks", [1, 2, 3])
def test_elections_start_on_the_same_ticks(heartbeat_ticks, seed):
    """A leaderless replica also asks whether it was removed. That message may wait for the end of a batch."""
    single, batching = clusters = both_clusters(heartbeat_ticks, seed)
    expected, sent = record_messages(single), record_messages(batching)
    for cluster in clusters:
        cluster.part(1)
        cluster.part(2)
        cluster.tick(6 * ELECTION)
    assert pre_votes(sent) == pre_votes(expected) != []
    assert batching.longest_batch == heartbeat_ticks


@pytest.mark.parametrize("heartbeat_ticks", [1, 2, 3])
def test_a_healthy_cluster_sends_the_same_messages_on_the_same_ticks(heartbeat_ticks):
    single, batching = clusters = both_clusters(heartbeat_ticks, seed=0)
    expected, sent = record_messages(single), record_messages(batching)
    for cluster in clusters:
        for store, region_id in zip(cluster.there.values(), cluster.ids, strict=True):
            store.replicas[region_id].raft.campaign()
        cluster.tick(6 * ELECTION)
        for _ in range(ELECTION):
            assert cluster.write(100)
            assert cluster.is_served(101)
            cluster.tick(heartbeat_ticks)
        cluster.tick(3 * ELECTION)
    assert sent == expected
    assert batching.longest_batch == heartbeat_ticks


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("heartbeat_ticks", [2, 3])
def test_regions_hibernate_and_fail_over_with_batched_ticks(heartbeat_ticks, seed):
    """Only the last tick of a batch starts hibernation, so the timing is not compared with single ticks."""
    _, cluster = both_clusters(heartbeat_ticks, seed, hibernate=True)
    cluster.fall_asleep()
    terms = cluster.terms()
    cluster.tick(5 * ELECTION)
    assert cluster.all_asleep()
    assert cluster.terms() == terms
    cluster.down.add(cluster.leader().id)
    cluster.until(lambda: all(map(cluster.is_served, cluster.ids)), ticks=4 * ELECTION)
