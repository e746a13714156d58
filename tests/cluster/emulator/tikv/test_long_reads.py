"""Tests reads that span several time slices while writes run concurrently."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from one_store import Nobody, OneStore, play

from drillyard.emulator.store.mvcc import MAX_TS
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV

KEYS = [b"k%03d" % number for number in range(600)]


async def write(store: OneStore, value: bytes, *keys: bytes) -> None:
    request = kvrpcpb.PrewriteRequest(
        mutations=[kvrpcpb.Mutation(key=key, value=value) for key in keys],
        primary_lock=keys[0],
        start_version=await store.latest_ts(),
        lock_ttl=3000,
        try_one_pc=True,
    )
    assert (await store.ask(TIKV.KvPrewrite, request)).one_pc_commit_ts


def test_no_read_of_the_newest_version_sees_half_of_a_transaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scan = kvrpcpb.ScanRequest(start_key=b"k", end_key=b"l", limit=9999, version=MAX_TS)
    back = kvrpcpb.ScanRequest(start_key=b"l", end_key=b"k", limit=9999, version=MAX_TS, reverse=True)
    questions = (
        (TIKV.KvScan, scan),
        (TIKV.KvScan, back),
        (TIKV.KvBatchGet, kvrpcpb.BatchGetRequest(keys=KEYS, version=MAX_TS)),
    )

    async def scenario(store: OneStore) -> None:
        sleep, writes = asyncio.sleep, []

        async def interrupt(delay: float) -> None:
            if writes:
                await write(store, writes.pop(), KEYS[0], KEYS[-1])
            await sleep(delay)

        monkeypatch.setattr(asyncio, "sleep", interrupt)
        for method, request in questions:
            await write(store, b"old", *KEYS)
            writes.append(b"new")
            pairs = (await store.ask(method, request)).pairs
            assert not writes  # a write ran between two slices
            assert (len(pairs), pairs[0].value, pairs[-1].value) == (600, b"old", b"old")

    play(scenario, tmp_path)


def test_no_scan_of_the_newest_version_waits_for_writers() -> None:
    """Such a scan could wait forever, because every new write commits before the maximum timestamp."""

    async def scenario() -> None:
        nobody: Any = Nobody()
        concurrency = ConcurrencyManager(nobody, nobody)
        concurrency.state.begin_prewrite([b"k"])
        async with asyncio.timeout(5):
            await concurrency.before_scan(b"", b"", MAX_TS)

    asyncio.run(scenario())
