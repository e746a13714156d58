"""Tests for the RawKV client, which never retries and classifies each write as succeeded, failed or unknown."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from stub_cluster import PDS, StubCluster

from drillyard.clients.tikv import AttemptResult, CallResult, RawClient
from drillyard.wire import errorpb

Work = Callable[[RawClient, StubCluster], Awaitable[None]]


def with_client(directory: Path, work: Work, timeout_s: float = 20.0) -> None:
    async def run() -> None:
        async with StubCluster(directory) as stub:
            client = RawClient([stub.addresses[name] for name in PDS], timeout_s=timeout_s)
            try:
                await work(client, stub)
            finally:
                client.close()

    asyncio.run(run())


def test_reads_and_writes(tmp_path: Path) -> None:
    async def work(client: RawClient, _: StubCluster) -> None:
        assert (await client.get(b"a")).value is None
        assert (await client.put(b"a", b"1")).is_ok
        assert (await client.get(b"a")).value == b"1"
        assert (await client.put(b"b", b"")).is_ok
        assert (await client.get(b"b")).value == b"", "an empty value differs from a missing key"
        assert (await client.scan(b"", b"", 10)).pairs == ((b"a", b"1"), (b"b", b""))
        assert (await client.scan(b"", b"", 1)).pairs == ((b"a", b"1"),)
        assert (await client.delete(b"b")).is_ok
        assert (await client.delete_range(b"a", b"z")).is_ok
        assert (await client.scan(b"", b"", 10)).pairs == ()

    with_client(tmp_path, work)


def test_compare_and_swap_returns_previous_value(tmp_path: Path) -> None:
    async def work(client: RawClient, _: StubCluster) -> None:
        first = await client.compare_and_swap(b"k", None, b"1")
        assert (first.swapped, first.previous) == (True, None)
        refused = await client.compare_and_swap(b"k", None, b"2")
        assert (refused.is_ok, refused.swapped, refused.previous) == (True, False, b"1")
        second = await client.compare_and_swap(b"k", b"1", b"2")
        assert (second.swapped, second.previous) == (True, b"1")

    with_client(tmp_path, work)


REFUSALS = [
    (errorpb.Error(not_leader=errorpb.NotLeader(region_id=2)), AttemptResult.FAILED, "not_leader"),
    (errorpb.Error(epoch_not_match=errorpb.EpochNotMatch()), AttemptResult.FAILED, "epoch_not_match"),
    (errorpb.Error(server_is_busy=errorpb.ServerIsBusy(reason="full")), AttemptResult.FAILED, "server_is_busy"),
    (errorpb.Error(stale_command=errorpb.StaleCommand()), AttemptResult.UNKNOWN, "stale_command"),
    (errorpb.Error(region_not_found=errorpb.RegionNotFound(region_id=2)), AttemptResult.UNKNOWN, "region_not_found"),
    (errorpb.Error(undetermined_result=errorpb.UndeterminedResult()), AttemptResult.UNKNOWN, "undetermined_result"),
]


@pytest.mark.parametrize(("error", "result", "kind"), REFUSALS, ids=[kind for _, _, kind in REFUSALS])
def test_region_error_is_returned_without_retry(
    tmp_path: Path, error: errorpb.Error, result: AttemptResult, kind: str
) -> None:
    async def work(client: RawClient, stub: StubCluster) -> None:
        stub.world.refusal = error
        outcome = await client.put(b"a", b"1")
        assert (outcome.result, outcome.kind) == (result, kind)
        assert outcome.store == stub.addresses["tikv0"]
        assert stub.world.puts == 1
        stub.world.refusal = None
        assert (await client.put(b"a", b"1")).is_ok, "the next call looks the region up again"

    with_client(tmp_path, work)


def test_timeout_makes_write_unknown_and_read_failed(tmp_path: Path) -> None:
    async def work(client: RawClient, stub: StubCluster) -> None:
        assert (await client.put(b"a", b"1")).is_ok
        stub.world.hanging = {"tikv0"}
        lost = await client.put(b"a", b"2")
        assert (lost.result, lost.kind) == (AttemptResult.UNKNOWN, "timed-out")
        assert (await client.get(b"a")).result is AttemptResult.FAILED

    with_client(tmp_path, work, timeout_s=1.0)


def test_a_write_that_gets_an_error_text_is_unknown(tmp_path: Path) -> None:
    async def work(client: RawClient, stub: StubCluster) -> None:
        stub.world.error_text = "undetermined write result"
        outcome = await client.put(b"a", b"1")
        assert (outcome.result, outcome.reason) == (AttemptResult.UNKNOWN, "undetermined write result")

    with_client(tmp_path, work)


def test_a_write_that_was_never_sent_failed(tmp_path: Path) -> None:
    async def work(client: RawClient, stub: StubCluster) -> None:
        await stub.cut("tikv0")
        outcome: CallResult = await client.put(b"a", b"1")
        assert (outcome.result, outcome.kind) == (AttemptResult.FAILED, "refused")

    with_client(tmp_path, work)


def test_without_a_leader_nothing_is_sent(tmp_path: Path) -> None:
    async def work(client: RawClient, stub: StubCluster) -> None:
        stub.world.leader = dict.fromkeys(PDS, "")
        outcome = await client.put(b"a", b"1")
        assert (outcome.result, outcome.kind) == (AttemptResult.FAILED, "no-leader")
        assert stub.world.puts == 0

    with_client(tmp_path, work)


def test_a_pd_that_hangs_does_not_hold_up_the_others(tmp_path: Path) -> None:
    async def work(client: RawClient, stub: StubCluster) -> None:
        stub.world.hanging = {"pd0"}
        stub.world.leader = dict.fromkeys(PDS, "pd1")
        assert (await client.put(b"a", b"1")).is_ok

    with_client(tmp_path, work, timeout_s=100_000.0)
