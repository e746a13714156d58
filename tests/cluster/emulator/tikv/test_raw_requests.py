"""Tests that RawKV writes are atomic and that requests at region boundaries behave as in TiKV 8.1.

The test region spans `c` to `p`.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from one_store import OneStore, play

from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV

MANY = 3000


def pairs(*keys: bytes, value: bytes = b"v") -> list[kvrpcpb.KvPair]:
    return [kvrpcpb.KvPair(key=key, value=value) for key in keys]


async def keys_in(store: OneStore) -> list[bytes]:
    answer = await store.ask(TIKV.RawScan, kvrpcpb.RawScanRequest(start_key=b"c", limit=1 << 30, key_only=True))
    return [pair.key for pair in answer.kvs]


def test_a_batch_of_any_size_is_atomic(tmp_path: Path) -> None:
    names = [b"k%05d" % number for number in range(MANY)]

    async def scenario(store: OneStore) -> None:
        await store.ask(TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs(*names, value=b"0")))
        is_done = False

        async def write() -> None:
            nonlocal is_done
            for round_ in range(1, 8):
                request = kvrpcpb.RawBatchPutRequest(pairs=pairs(*names, value=b"%d" % round_))
                assert not (await store.ask(TIKV.RawBatchPut, request)).error
            assert not (await store.ask(TIKV.RawBatchDelete, kvrpcpb.RawBatchDeleteRequest(keys=names))).error
            is_done = True

        writing = asyncio.create_task(write())
        seen = set()
        while not is_done:
            answer = await store.ask(TIKV.RawBatchGet, kvrpcpb.RawBatchGetRequest(keys=names))
            assert len(answer.pairs) in (0, MANY)
            values = {pair.value for pair in answer.pairs}
            assert len(values) <= 1
            seen |= values
        await writing
        assert seen
        assert await keys_in(store) == []

    play(scenario, tmp_path, b"c", b"p")


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        (TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs(b"d", b"e", b"x"))),
        (TIKV.RawBatchDelete, kvrpcpb.RawBatchDeleteRequest(keys=[b"f", b"g", b"x"])),
        (TIKV.RawDeleteRange, kvrpcpb.RawDeleteRangeRequest(start_key=b"f", end_key=b"x")),
        (TIKV.RawDeleteRange, kvrpcpb.RawDeleteRangeRequest(start_key=b"f")),
        (TIKV.RawDeleteRange, kvrpcpb.RawDeleteRangeRequest(start_key=b"b", end_key=b"g")),
        (TIKV.KvDeleteRange, kvrpcpb.DeleteRangeRequest(start_key=b"f", end_key=b"x")),
    ],
)
def test_a_request_that_reaches_beyond_the_region_does_nothing(tmp_path: Path, method: Any, request_: Any) -> None:
    async def scenario(store: OneStore) -> None:
        await store.ask(TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs(b"f", b"g")))
        answer = await store.ask(method, request_)
        foreign = answer.region_error.key_not_in_region
        assert (foreign.region_id, foreign.start_key, foreign.end_key) == (store.region.id, b"c", b"p")
        assert foreign.key not in (b"d", b"e", b"f", b"g")
        assert await keys_in(store) == [b"f", b"g"]

    play(scenario, tmp_path, b"c", b"p")


def test_a_range_up_to_the_edge_is_deleted(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        await store.ask(TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs(b"f", b"g", b"h")))
        answer = await store.ask(TIKV.RawDeleteRange, kvrpcpb.RawDeleteRangeRequest(start_key=b"g", end_key=b"p"))
        assert not answer.HasField("region_error")
        assert await keys_in(store) == [b"f"]

    play(scenario, tmp_path, b"c", b"p")


@pytest.mark.parametrize(
    ("start", "end", "reverse", "found"),
    [
        (b"c", b"", False, [b"f", b"g"]),
        (b"d", b"z", False, [b"f", b"g"]),  # cut off at the region's end
        (b"p", b"", False, []),  # the edge itself
        (b"q", b"", False, None),
        (b"b", b"", False, None),
        (b"p", b"", True, [b"g", b"f"]),  # backwards from the upper edge
        (b"g", b"a", True, [b"f"]),
        (b"c", b"", True, []),
        (b"q", b"", True, None),
        (b"", b"", True, None),  # an empty start means the smallest key, which is outside the region
    ],
)
def test_where_a_scan_may_begin(
    tmp_path: Path, start: bytes, end: bytes, reverse: bool, found: list[bytes] | None
) -> None:
    async def scenario(store: OneStore) -> None:
        await store.ask(TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs(b"f", b"g")))
        scan = kvrpcpb.RawScanRequest(start_key=start, end_key=end, reverse=reverse, limit=9)
        batch = kvrpcpb.RawBatchScanRequest(
            ranges=[kvrpcpb.KeyRange(start_key=start, end_key=end)], reverse=reverse, each_limit=9
        )
        for answer in (await store.ask(TIKV.RawScan, scan), await store.ask(TIKV.RawBatchScan, batch)):
            if found is None:
                assert answer.region_error.key_not_in_region.key == start
            else:
                assert not answer.HasField("region_error")
                assert [pair.key for pair in answer.kvs] == found

    play(scenario, tmp_path, b"c", b"p")


def test_backwards_without_a_start_in_the_first_region_finds_nothing(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        await store.ask(TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs(b"f")))
        answer = await store.ask(TIKV.RawScan, kvrpcpb.RawScanRequest(reverse=True, limit=9))
        assert not answer.HasField("region_error")
        assert not answer.kvs

    play(scenario, tmp_path)


def test_the_largest_entry(tmp_path: Path) -> None:
    """A batch that exceeds the Raft entry size limit is rejected without writing anything."""

    async def scenario(store: OneStore) -> None:
        names = [b"k%d" % number for number in range(9)]
        request = kvrpcpb.RawBatchPutRequest(pairs=pairs(*names, value=b"v" * (1 << 20)))
        answer = await store.ask(TIKV.RawBatchPut, request)
        assert answer.region_error.raft_entry_too_large.region_id == store.region.id
        assert answer.region_error.raft_entry_too_large.entry_size > 9 << 20
        assert await keys_in(store) == []

    play(scenario, tmp_path, b"c", b"p")
