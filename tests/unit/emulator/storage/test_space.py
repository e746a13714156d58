"""Test that an injected disk space limit reduces the available space and expires automatically."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from drillyard.emulator.host.disk_space_limit import DiskSpaceLimiter, SpaceLimitRequest
from drillyard.emulator.host.http import HttpRequest
from drillyard.emulator.host.storage import Batch, Storage, StorageOptions
from tests.support.waiting import until_async

MIB = 1 << 20
OPTIONS = StorageOptions(memtable_bytes=MIB, reserve_bytes=0, low_water_bytes=8 * MIB)


def asked(space: DiskSpaceLimiter, body: object) -> tuple[int, Any]:
    request = HttpRequest("PUT", "/drillyard/space", "/drillyard/space", {}, {}, json.dumps(body).encode())
    answer = asyncio.run(space.handle_request(request))
    return answer.status, json.loads(answer.body) if answer.status == 200 else answer.body


def test_limit_caps_the_available_space(tmp_path: Path) -> None:
    async def scenario() -> None:
        storage = Storage.open(tmp_path, "tikv", OPTIONS)
        space, capacity, free = DiskSpaceLimiter(storage), storage.capacity, storage.available_bytes
        space.set_limit(SpaceLimitRequest(storage.used_bytes + 10 * MIB, ttl_s=60))
        before = storage.available_bytes
        assert 9 * MIB < before <= 10 * MIB
        assert not storage.is_almost_full()
        batch = Batch()
        batch.put(b"k", b"v" * 3 * MIB)
        storage.write(batch)
        space.set_limit(SpaceLimitRequest(storage.limit_bytes, ttl_s=60))  # renew the same limit
        assert storage.available_bytes == before
        storage.measure_usage()
        assert storage.available_bytes <= before - 3 * MIB
        assert storage.is_almost_full()
        assert storage.capacity == capacity
        space.set_limit(SpaceLimitRequest(None))
        assert storage.available_bytes > 10 * MIB or free <= 10 * MIB
        storage.close()

    asyncio.run(scenario())


def test_limit_expires(tmp_path: Path) -> None:
    async def scenario() -> None:
        storage = Storage.open(tmp_path, "tikv", OPTIONS)
        DiskSpaceLimiter(storage).set_limit(SpaceLimitRequest(0, ttl_s=0.05))
        assert storage.is_full()
        await until_async(lambda: storage.limit_bytes is None)
        assert not storage.is_full()
        storage.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("wrong", [{"limit_bytes": 5}, {"limit_bytes": -1, "ttl_s": 1}, {"limit": 5}, [], 7])
def test_invalid_limit_is_rejected(tmp_path: Path, wrong: object) -> None:
    storage = Storage.open(tmp_path, "tikv", OPTIONS)
    status, _ = asked(DiskSpaceLimiter(storage), wrong)
    assert (status, storage.limit_bytes) == (400, None)
    storage.close()
