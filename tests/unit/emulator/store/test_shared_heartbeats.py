"""Awake regions share their heartbeats, and these renew leases."""

import pytest
from msgspec.structs import replace
from sleepers import ELECTION, HEARTBEAT, SETTINGS, Night

from drillyard.emulator.host.raft_codec import MalformedRecord, pack_message
from drillyard.emulator.raft.types import Message, MessageKind
from drillyard.emulator.store.batched_heartbeats import MAX_HEARTBEATS, HeartbeatReplies, gather_heartbeats
from drillyard.emulator.tikv.records import unpack_envelope

LEASE = SETTINGS.raft.lease_ticks


def awake(regions=1, stores=3):
    night = Night(regions, stores, settings=replace(SETTINGS, hibernate=False), has_leases=True)
    night.until(lambda: all(night.leader(region) for region in night.ids))
    night.tick(ELECTION)
    return night


def followers(night):
    return [replica for replica in night.replicas().values() if not replica.is_leader]


def read_for(night, ticks):
    """Whether each tick's read of all regions was served under the leases."""
    served = []
    for _ in range(ticks):
        night.tick()
        leaders = {region: night.leader(region) for region in night.ids}
        served.append(
            None not in [store.requests.readable(night.context(store, region)) for region, store in leaders.items()]
        )
    return served


def reply(night, follower, *, age_s=0.0, term=None):
    named = ((100, follower.me.id, term or follower.raft.term),)
    return HeartbeatReplies(follower.me.store_id, night.leader().id, night.ticks / 10 - age_s, named)


@pytest.mark.parametrize("regions", [20, 200])
def test_regions_that_are_read_cost_one_exchange_for_each_pair_of_stores(regions):
    night = awake(regions)
    read_for(night, 2 * HEARTBEAT)
    terms, night.sent = night.terms(), 0
    assert all(read_for(night, 20 * HEARTBEAT))
    assert night.sent == 20 * 6 * 2
    assert night.terms() == terms


def test_followers_promise_only_while_the_region_is_read():
    night = awake()
    assert not any(replica.raft.promised for replica in followers(night))
    read_for(night, ELECTION)
    assert all(replica.raft.promised > LEASE for replica in followers(night))
    night.tick(ELECTION + HEARTBEAT)
    assert not any(replica.raft.promised for replica in followers(night))


@pytest.mark.parametrize("ticks", [ELECTION, ELECTION + 1])
def test_no_promise_is_left_when_a_region_sleeps(ticks):
    """It would delay the election after the leader's store is killed."""
    night = Night(has_leases=True)
    night.fall_asleep()
    assert night.is_served()
    assert all(read_for(night, ticks))
    night.fall_asleep()
    assert not any(replica.raft.promised for replica in followers(night))


@pytest.mark.parametrize(("stores", "lost", "holds"), [(3, 1, True), (3, 2, False), (5, 2, True), (5, 3, False)])
def test_a_lease_needs_a_quorum(stores, lost, holds):
    night = awake(stores=stores)
    assert read_for(night, ELECTION)[-1]
    night.part(*[replica.me.store_id for replica in followers(night)[:lost]])
    assert read_for(night, LEASE + 3)[LEASE:] == [holds] * 3


def test_late_and_doubled_replies_and_those_of_another_term_give_no_lease():
    night = awake(stores=5)
    store, (one, two, *_) = night.leader(), followers(night)
    for message in (
        reply(night, one, age_s=1.0),
        reply(night, two, age_s=1.0),
        reply(night, one),
        reply(night, one),
        reply(night, two, age_s=1.0),
        reply(night, two, term=two.raft.term - 1),
    ):
        store.on_message(message)
        assert not store.replicas[100].has_lease
    store.on_message(reply(night, two))
    assert store.replicas[100].has_lease


def test_a_leader_that_does_not_know_what_is_committed_gets_no_lease():
    night = Night(has_leases=True)
    deliver = night._deliver
    night._deliver = lambda said: getattr(getattr(said, "message", None), "entries", ()) or deliver(said)
    night.until(night.leader)
    assert not any(read_for(night, ELECTION))
    assert all(replica.raft.promised for replica in followers(night))


def test_a_deposed_leader_learns_it_from_the_answer_to_its_heartbeats():
    night = awake()
    old = night.leader()
    night.down.add(old.id)
    night.until(night.leader)
    night.down.clear()
    night.cut.add((night.leader().id, old.id))
    assert old.requests.readable(night.context(old)) is None
    night.tick(HEARTBEAT)
    assert not old.leads(100)


def test_followers_apply_what_a_heartbeat_says_is_committed():
    night = awake()
    night.write(value=b"new")
    night.tick(HEARTBEAT)
    assert [pairs.held for pairs in night.pairs.values()] == [{b"100": b"new"}] * 3


def test_a_message_has_a_limit_and_only_heartbeats():
    store = awake().leader()
    messages = gather_heartbeats(store.id, [store.replicas[100]] * (MAX_HEARTBEATS + 1), 0.0)
    assert [len(message.envelopes) for message in messages] == [MAX_HEARTBEATS, 1] * 2
    last = messages[-1]
    assert unpack_envelope(pack_message(last)) == last
    for wrong in (None, Message(MessageKind.SNAPSHOT, 1, 2, 3)):
        with pytest.raises(MalformedRecord, match="only heartbeats"):
            unpack_envelope(pack_message(replace(last, envelopes=(replace(last.envelopes[0], message=wrong),))))
