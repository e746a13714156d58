"""Test that active regions batch their heartbeats, and that batched heartbeats renew leader leases."""

import pytest
from msgspec.structs import replace
from sleepers import ELECTION, HEARTBEAT, SETTINGS, TickedCluster

from drillyard.emulator.host.raft_codec import MalformedRecord, pack_message
from drillyard.emulator.raft.types import Message, MessageKind
from drillyard.emulator.store.batched_heartbeats import MAX_HEARTBEATS, HeartbeatReplies, gather_heartbeats
from drillyard.emulator.tikv.records import unpack_envelope

LEASE = SETTINGS.raft.lease_ticks


def awake(regions=1, stores=3):
    cluster = TickedCluster(regions, stores, settings=replace(SETTINGS, hibernate=False), has_leases=True)
    cluster.until(lambda: all(cluster.leader(region) for region in cluster.ids))
    cluster.tick(ELECTION)
    return cluster


def followers(cluster):
    return [replica for replica in cluster.replicas().values() if not replica.is_leader]


def read_for(cluster, ticks):
    """Read all regions once per tick. Return, for each tick, whether leases covered all the reads."""
    served = []
    for _ in range(ticks):
        cluster.tick()
        leaders = {region: cluster.leader(region) for region in cluster.ids}
        served.append(
            None
            not in [
                store.requests.region_if_readable(cluster.context(store, region)) for region, store in leaders.items()
            ]
        )
    return served


def reply(cluster, follower, *, age_s=0.0, term=None):
    named = ((100, follower.me.id, term or follower.raft.term),)
    return HeartbeatReplies(follower.me.store_id, cluster.leader().id, cluster.ticks / 10 - age_s, named)


@pytest.mark.parametrize("regions", [20, 200])
def test_regions_that_are_read_cost_one_exchange_for_each_pair_of_stores(regions):
    cluster = awake(regions)
    read_for(cluster, 2 * HEARTBEAT)
    terms, cluster.sent = cluster.terms(), 0
    assert all(read_for(cluster, 20 * HEARTBEAT))
    assert cluster.sent == 20 * 6 * 2
    assert cluster.terms() == terms


def test_followers_promise_only_while_the_region_is_read():
    cluster = awake()
    assert not any(replica.raft.promised_ticks for replica in followers(cluster))
    read_for(cluster, ELECTION)
    assert all(replica.raft.promised_ticks > LEASE for replica in followers(cluster))
    cluster.tick(ELECTION + HEARTBEAT)
    assert not any(replica.raft.promised_ticks for replica in followers(cluster))


def test_an_unread_region_gets_no_lease_from_a_batch_that_renews_another():
    cluster = awake(regions=4)  # more regions than stores, so one store leads at least two
    store = max(cluster.there.values(), key=lambda store: sum(map(store.is_leader_of, cluster.ids)))
    read, unread, *_ = filter(store.is_leader_of, cluster.ids)
    for _ in range(ELECTION):
        store.requests.region_if_readable(cluster.context(store, read))
        cluster.tick()
    for region_id, has_lease in ((read, True), (unread, False)):
        others = [replica for replica in cluster.replicas(region_id).values() if not replica.is_leader]
        assert [replica.raft.promised_ticks > 0 for replica in others] == [has_lease] * 2
        assert store.replicas[region_id].has_lease is has_lease


@pytest.mark.parametrize("ticks", [ELECTION, ELECTION + 1])
def test_no_promise_is_left_when_a_region_sleeps(ticks):
    """A remaining promise not to vote would delay the election after the leader's store is killed."""
    cluster = TickedCluster(has_leases=True)
    cluster.fall_asleep()
    assert cluster.is_served()
    assert all(read_for(cluster, ticks))
    cluster.fall_asleep()
    assert not any(replica.raft.promised_ticks for replica in followers(cluster))


@pytest.mark.parametrize(("stores", "lost", "holds"), [(3, 1, True), (3, 2, False), (5, 2, True), (5, 3, False)])
def test_a_lease_needs_a_quorum(stores, lost, holds):
    cluster = awake(stores=stores)
    assert read_for(cluster, ELECTION)[-1]
    cluster.part(*[replica.me.store_id for replica in followers(cluster)[:lost]])
    assert read_for(cluster, LEASE + 3)[LEASE:] == [holds] * 3


def test_late_and_doubled_replies_and_those_of_another_term_give_no_lease():
    cluster = awake(stores=5)
    store, (one, two, *_) = cluster.leader(), followers(cluster)
    for message in (
        reply(cluster, one, age_s=1.0),
        reply(cluster, two, age_s=1.0),
        reply(cluster, one),
        reply(cluster, one),
        reply(cluster, two, age_s=1.0),
        reply(cluster, two, term=two.raft.term - 1),
    ):
        store.on_message(message)
        assert not store.replicas[100].has_lease
    store.on_message(reply(cluster, two))
    assert store.replicas[100].has_lease


def test_a_leader_that_does_not_know_what_is_committed_gets_no_lease():
    cluster = TickedCluster(has_leases=True)
    deliver = cluster._deliver
    cluster._deliver = lambda said: getattr(getattr(said, "message", None), "entries", ()) or deliver(said)
    cluster.until(cluster.leader)
    assert not any(read_for(cluster, ELECTION))
    assert all(replica.raft.promised_ticks for replica in followers(cluster))


def test_a_deposed_leader_learns_it_from_the_answer_to_its_heartbeats():
    cluster = awake()
    old = cluster.leader()
    cluster.down.add(old.id)
    cluster.until(cluster.leader)
    cluster.down.clear()
    cluster.cut.add((cluster.leader().id, old.id))
    assert old.requests.region_if_readable(cluster.context(old)) is None
    cluster.tick(HEARTBEAT)
    assert not old.is_leader_of(100)


def test_followers_apply_what_a_heartbeat_says_is_committed():
    cluster = awake()
    cluster.write(value=b"new")
    cluster.tick(HEARTBEAT)
    assert [pairs.held for pairs in cluster.pairs.values()] == [{b"100": b"new"}] * 3


def test_a_message_has_a_limit_and_only_heartbeats():
    store = awake().leader()
    messages = gather_heartbeats(store.id, [store.replicas[100]] * (MAX_HEARTBEATS + 1), 0.0, [])
    assert [len(message.envelopes) for message in messages] == [MAX_HEARTBEATS, 1] * 2
    last = messages[-1]
    assert unpack_envelope(pack_message(last)) == last
    for wrong in (None, Message(MessageKind.SNAPSHOT, 1, 2, 3)):
        with pytest.raises(MalformedRecord, match="only heartbeats"):
            unpack_envelope(pack_message(replace(last, envelopes=(replace(last.envelopes[0], message=wrong),))))
