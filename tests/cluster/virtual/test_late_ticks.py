"""Test that leader leases stay safe when a store's tick timer is late because its process was paused."""

import asyncio
from contextlib import closing

import pytest

from drillyard.emulator.store.store import Store
from drillyard.model.deployment import Operation
from drillyard.system import environment
from drillyard.wire import kvrpcpb
from drillyard.wire.rpc import Channel
from drillyard.wire.services import TIKV
from tests.support.tikv_members import kind_of
from tests.support.virtual_stores import on_virtual_stores

CONFIG = {
    "raftstore.raft-base-tick-interval": "100ms",
    "raftstore.raft-heartbeat-ticks": 2,
    "raftstore.raft-election-timeout-ticks": 10,
}
TICK_S = 0.1


def test_a_resumed_leader_does_not_serve_a_read_on_its_expired_lease(tmp_path, monkeypatch):
    async def steps(stores):
        await stores.start_all()
        await stores.ask_leader(TIKV.RawPut, key=b"key", value=b"old")
        leader, followers, place = stores.leader(), stores.followers(), stores.place()
        host, _, port = place.address.rpartition(":")
        request = kvrpcpb.RawGetRequest(context=place.context(), key=b"key")
        with closing(Channel(host, int(port))) as channel:
            assert (await channel.unary(TIKV.RawGet, request, timeout_s=5)).value == b"old"
            await stores.act(Operation.PAUSE, leader)
            read = asyncio.ensure_future(channel.unary(TIKV.RawGet, request, timeout_s=120))
            await stores.ask_leader(TIKV.RawPut, key=b"key", value=b"new")
            assert stores.leader() in followers
            # Drop all Raft messages, or the old leader would learn of its successor before it handles the read.
            monkeypatch.setattr(Store, "step", lambda store, envelope: ())
            await stores.act(Operation.RESUME, leader)
            response = await read
        assert response.value == b""
        assert kind_of(response.region_error) in ("not_leader", "stale_command")

    on_virtual_stores(tmp_path, steps, CONFIG)


@pytest.mark.parametrize("heartbeat_ticks", [1, 2, 4])
def test_a_promise_not_to_vote_outlasts_the_lease_after_a_pause(tmp_path, monkeypatch, heartbeat_ticks):
    """Promises are counted in ticks and leases in seconds, so a store must not make up for the ticks that it missed."""
    times, options, tick = [], set(), Store.tick

    def record_ticks(store, count=1):
        times.extend([environment.monotonic()] * count)
        options.add(store.settings.raft)
        tick(store, count)

    async def steps(stores):
        await stores.start_alone("tikv0")
        for paused_ticks in (0.5, 1.5, 3, 6, 50):
            await stores.act(Operation.PAUSE, "tikv0")
            await asyncio.sleep(paused_ticks * TICK_S)
            await stores.act(Operation.RESUME, "tikv0")
            await asyncio.sleep(20 * TICK_S)

    monkeypatch.setattr(Store, "tick", record_ticks)
    on_virtual_stores(tmp_path, steps, CONFIG | {"raftstore.raft-heartbeat-ticks": heartbeat_ticks})
    (raft,) = options
    promises_s = [last - first for first, last in zip(times, times[raft.vote_refusal_ticks - 1 :], strict=False)]
    assert max(promises_s) > 50 * TICK_S, "the store was not paused"
    assert round(min(promises_s) / TICK_S, 3) >= raft.lease_ticks
