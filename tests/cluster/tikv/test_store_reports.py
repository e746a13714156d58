"""What stores say of themselves: their resolved timestamp to PD, and their health to clients."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from test_stale_reads import now_ts, read, stale, write
from tikv_cluster import Cluster

from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.rpc import Channel
from drillyard.wire.services import TIKV
from tests.support.tikv_members import TikvProcess, call
from tests.support.waiting import until


def test_the_resolved_timestamp_waits_for_locks_and_for_a_quorum(
    fragile: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = 'raft-election-timeout-ticks = 100\n[resolved-ts]\nadvance-ts-interval = "100ms"'
    monkeypatch.setattr(TikvProcess, "config", config)
    cluster, reported = fragile, fragile.pd.resolved

    def wait_past(ts: int) -> None:
        until(lambda: len(reported) == 3 and min(reported.values()) >= ts, "all report it")

    for member in cluster.members:
        member.start()
    cluster.wait_replicated()
    place = cluster.place()
    no_lock = kvrpcpb.RawPutRequest(context=place.context(), key=b"raw", value=b"?", cf="lock")
    assert not call(place.address, TIKV.RawPut, no_lock).ListFields()
    write(cluster, b"k", b"v", locked := now_ts(cluster))
    after = now_ts(cluster)
    wait_past(locked)
    wait_for_reports(cluster, 15)
    assert max(reported.values()) < after
    assert locked <= call(place.address, TIKV.GetStoreSafeTS, kvrpcpb.StoreSafeTSRequest()).safe_ts < after

    commit = kvrpcpb.CommitRequest(context=place.context(), start_version=locked, keys=[b"k"], commit_version=after)
    assert not call(place.address, TIKV.KvCommit, commit).HasField("error")
    wait_past(after)
    assert read(after, b"k", stale(cluster)).value == b"v", "a follower serves what was reported, at the first request"

    for member in cluster.members:
        if member.address != place.address:
            member.kill()
    alone = now_ts(cluster)
    wait_for_reports(cluster, 3)
    assert max(reported.values()) < alone


def wait_for_reports(cluster: Cluster, count: int) -> None:
    end = cluster.pd.resolved_reports + count
    until(lambda: cluster.pd.resolved_reports >= end, "more reports")


def test_each_message_that_answers_a_request_for_health_carries_it(cluster: Cluster) -> None:
    async def ask() -> list[tikvpb.BatchCommandsResponse]:
        answers = []
        with contextlib.closing(Channel("127.0.0.1", cluster.members[0].port)) as channel:
            async with asyncio.timeout(30), channel.open(TIKV.BatchCommands) as stream:
                for number in range(3):
                    await stream.send(
                        tikvpb.BatchCommandsRequest(requests=[{"get_health_feedback": {}}], request_ids=[number])
                    )
                    answers.append(await stream.recv())
        return answers

    answers = asyncio.run(ask())
    assert all(each.health_feedback == each.responses[0].get_health_feedback.health_feedback for each in answers)
    first, second, third = (each.health_feedback.feedback_seq_no for each in answers)
    assert 0 < first < second < third
