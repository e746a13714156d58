"""Test that an injected fsync delay is measured and expires automatically."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from drillyard.emulator.host.http import HttpRequest
from drillyard.emulator.host.slow_syncs import SyncDelayController
from drillyard.emulator.host.storage import Batch, Storage, StorageOptions
from drillyard.wire.controls import SYNCS

OPTIONS = StorageOptions(memtable_bytes=1 << 20, reserve_bytes=0)


async def put(syncs: SyncDelayController, body: object) -> Any:
    answer = await syncs.handle_request(HttpRequest("PUT", SYNCS, SYNCS, {}, {}, json.dumps(body).encode()))
    return json.loads(answer.body) if answer.status == 200 else answer.status


async def write_s(storage: Storage) -> float:
    began, batch = time.monotonic(), Batch()
    batch.put(b"k", b"v")
    storage.write(batch)
    await asyncio.wait_for(storage.wait_durable(), 30)
    return time.monotonic() - began


def test_each_sync_takes_longer(tmp_path: Path) -> None:
    async def scenario() -> None:
        storage = Storage.open(tmp_path, "tikv", OPTIONS)
        syncs, delay = SyncDelayController(storage), {"delay_ms": 50, "ttl_s": 60}
        await put(syncs, delay)
        assert min([await write_s(storage), await write_s(storage)]) >= 0.05
        assert (await put(syncs, delay))["measured_ms"] >= 50
        storage.close()

    asyncio.run(scenario())


def test_a_sync_that_waits_goes_on_when_the_delay_ends_or_the_storage_is_closed(tmp_path: Path) -> None:
    async def scenario() -> None:
        storage = Storage.open(tmp_path, "tikv", OPTIONS)
        syncs = SyncDelayController(storage)
        await put(syncs, {"delay_ms": 1e30, "ttl_s": 0.05})
        await write_s(storage)
        await put(syncs, {"delay_ms": 1e30, "ttl_s": 60})
        while not storage.sync_elapsed_s:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        storage.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("wrong", "status"),
    [({"delay_ms": 5}, 400), ({"delay_ms": -1}, 400), ([], 400), ({"delay_ms": 5, "ttl_s": 1, "not_after": 1}, 409)],
)
def test_invalid_delay_is_rejected(tmp_path: Path, wrong: object, status: int) -> None:
    storage = Storage.open(tmp_path, "tikv", OPTIONS)
    assert asyncio.run(put(SyncDelayController(storage), wrong)) == status
    storage.close()
