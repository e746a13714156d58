"""Tests of the findings that `watch` and the dashboard receive, on virtual time."""

import asyncio
from contextlib import aclosing

import pytest

from drillyard.model.deployment import Operation
from drillyard.operations.poll_findings import FindingsPoller
from drillyard.watch.finding_tracker import FindingsUpdate
from drillyard.watch.watcher import watch_cluster


def test_a_finding_appears_and_clears(virtual_cluster):
    async def next_events(changes):
        async with asyncio.timeout(30):
            while not (isinstance(change := await anext(changes), FindingsUpdate) and change.events):
                pass
        return [(event.change, event.tracked.key) for event in change.events]

    async def steps(cluster):
        async with watch_cluster(cluster) as watcher, aclosing(FindingsPoller(cluster).changes(watcher)) as changes:
            await cluster.runtime.operate_member(cluster.name, "tikv1", Operation.KILL)
            assert await next_events(changes) == [("opened", "critical/stopped/tikv1")]
            await cluster.runtime.operate_member(cluster.name, "tikv1", Operation.START)
            assert await next_events(changes) == [("closed", "critical/stopped/tikv1")]

    virtual_cluster(steps)


@pytest.mark.parametrize(("lasts_s", "expected"), [(2, []), (60, ["repair-off"])])
def test_a_new_finding_must_be_seen_twice(virtual_cluster, lasts_s, expected):
    async def steps(cluster):
        async def set_limit(limit, after_s):
            await asyncio.sleep(after_s)
            await cluster.pd.request("POST", "/config", {"replica-schedule-limit": limit})

        await set_limit(0, 0)
        restoring = asyncio.create_task(set_limit(64, lasts_s))
        async with watch_cluster(cluster) as watcher, aclosing(FindingsPoller(cluster).changes(watcher)) as changes:
            update = await anext(change async for change in changes if isinstance(change, FindingsUpdate))
        restoring.cancel()
        assert [finding.cause for finding in update.findings] == expected

    virtual_cluster(steps)
