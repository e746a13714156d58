"""The keys and leases in PD's etcd survive a crash of all member processes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from drillyard.wire.etcdserverpb_services import KV, LEASE
from tests.support.etcd_members import DIGITS, Members
from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until_async


def run(servers: PdProcesses, work: Callable[[Members], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        members = Members(servers.client_ports)
        try:
            await work(members)
        finally:
            for channel in members.channels:
                channel.close()

    asyncio.run(main())


def test_keys_and_leases_survive_a_restart(servers: PdProcesses) -> None:
    """The test writes enough to trigger a snapshot, and includes compacted and deleted keys."""

    async def fill(members: Members) -> None:
        await members.ask(0, LEASE.LeaseGrant, ID=7, TTL=1000)
        for first in range(0, 1200, 100):
            keys = [b"%04d" % number for number in range(first, first + 100)]
            await asyncio.gather(*(members.ask(0, KV.Put, key=key, value=key, lease=7) for key in keys))
        await members.ask(1, KV.DeleteRange, key=b"0100", range_end=b"0200")
        now = (await members.ask(2, KV.Range, key=b"x")).header.revision
        await members.ask(2, KV.Compact, revision=now - 20)
        before.append(await members.ask(0, KV.Range, **DIGITS))

    async def look(members: Members) -> None:
        after = await members.ask(1, KV.Range, **DIGITS)
        assert after.kvs == before[0].kvs
        lease = await members.ask(1, LEASE.LeaseTimeToLive, ID=7, keys=True)
        assert (lease.grantedTTL, len(lease.keys)) == (1000, 1100)
        await until_async(members.have_same_keys, "the same keys on all members")

    before: list[Any] = []
    run(servers, fill)
    servers.kill(0, 1, 2)
    servers.start()
    servers.wait_for_leader()
    run(servers, look)
