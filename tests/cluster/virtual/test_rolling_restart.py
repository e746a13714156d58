"""`restart --rolling`: each member is restarted once, never two at a time, and writes go on."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from functools import partial
from itertools import pairwise

import pytest

from drillyard import Cluster
from drillyard.clients.tikv import RawClient
from drillyard.errors import WrongState
from drillyard.model.deployment import Operation
from drillyard.model.topology import Topology
from drillyard.operations.findings import collect_findings
from drillyard.operations.up import verify
from tests.support.attempts import served
from tests.support.current_findings import current_findings
from tests.support.pd_steps import act


async def write_until(done: asyncio.Event, endpoints: tuple[str, ...]) -> list[bytes]:
    """Write keys sequentially, retrying each one until it is acknowledged."""
    client, written = RawClient(endpoints), []
    try:
        while not done.is_set():
            key = b"%d" % len(written)
            if (await client.put(key, b"v")).is_ok:
                written.append(key)
            await asyncio.sleep(0.01)
        return [key for key in written if (await served(partial(client.get, key))).value != b"v"]
    finally:
        client.close()


def test_members_are_restarted_one_after_the_other_while_clients_write(virtual_cluster):
    async def steps(access):
        cluster = Cluster(access.scope, access.name)
        before = {row.name: row.pid for row in (await cluster.status()).members}
        done = asyncio.Event()
        writing = asyncio.create_task(write_until(done, cluster.pd_endpoints))
        await cluster.evict_leaders("tikv0")
        report = await cluster.rolling_restart()
        evictions = [one for one in await cluster.schedulers() if one["members"]]
        assert evictions == [{"name": "evict-leader-scheduler", "members": ["tikv0"]}], "evictions should be unchanged"
        done.set()
        assert await writing == [], "no acknowledged write is lost"
        assert report.is_ready, report.trouble
        after = {row.name: row.pid for row in (await cluster.status()).members}
        assert all(after[name] != pid for name, pid in before.items())
        journal = (await access.runtime.diagnostics(access.name))["deployment/journal.jsonl"]
        records = [json.loads(line) for line in journal.splitlines()]
        turns = [(one["what"], one["member"]) for one in records if one["what"] in ("exited", "started")]
        turns = turns[len(before) :]  # skip the first start of each member
        assert len(turns) == 2 * len(before), "each member should restart exactly once"
        assert all(a[1] == b[1] for a, b in list(pairwise(turns))[::2]), "restarts should not overlap"

    virtual_cluster(steps)


def test_a_health_check_that_outlasts_the_restart_gives_no_finding(virtual_cluster):
    async def steps(access):
        cluster, problems = Cluster(access.scope, access.name), []
        restart = asyncio.create_task(cluster.rolling_restart())
        while not restart.done():
            problems.append((await verify(access)).trouble)
            await asyncio.sleep(0.05)
        seen_during_restart = [problem for problem in problems if problem is not None][-1]
        assert await collect_findings(access, seen_during_restart) == ()

        checked_later = replace(seen_during_restart, checked_at=access.clock.now() + 1, restart_states={})
        assert await collect_findings(access, checked_later) != ()

    virtual_cluster(steps)


def test_the_restart_of_one_store_fails_the_checks_but_gives_no_finding(virtual_cluster):
    async def steps(access):
        idle = next(store for store in await access.pd.stores() if not store.leader_count)
        name = (await access.store_names())[idle.store_id]
        await act(access, Operation.RESTART, name)
        problem = (await verify(access)).trouble
        assert problem.restarting == (name,)
        assert await collect_findings(access, problem) == ()

        assert (await verify(access, 60)).is_ready
        await act(access, Operation.KILL, "pd1")
        assert (await verify(access)).trouble.restarting == ()
        assert [finding.subjects for finding in await current_findings(access)] == [("pd1",)]

    virtual_cluster(steps)


def test_a_cluster_that_cannot_lose_a_member_is_left_alone(virtual_cluster):
    async def steps(access):
        cluster = Cluster(access.scope, access.name)
        before = (await cluster.status()).members
        with pytest.raises(WrongState, match="cannot lose a PD now"):
            await cluster.act("rolling-restart")
        assert (await cluster.status()).members == before

    virtual_cluster(steps, Topology.of(pd=1, tikv=1))
