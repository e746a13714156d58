"""Test that the batches which virtual storage holds back behave as if they had been written."""

import asyncio
from contextlib import closing

import pytest

from drillyard.emulator.host.storage import Batch, StorageOptions
from drillyard.runtimes.virtual.storage import MAX_HELD_BATCHES, VirtualStorage
from tests.support.virtual_hosts import new_server_host, on_virtual_host, run_on


async def open_storage(directory):
    return VirtualStorage.open(directory / "data", "tikv", VirtualStorage.options_for(StorageOptions()))


def put(storage, key, value, lazily=False):
    batch = Batch()
    batch.put(key, value)
    storage.write(batch, lazily=lazily)


@pytest.mark.parametrize(
    "read",
    [
        lambda storage: storage.get(b"a"),
        lambda storage: storage.get_many([b"a"])[0],
        lambda storage: storage.scan(b"a", None, 1)[0][1],
    ],
    ids=["get", "get_many", "scan"],
)
@on_virtual_host
async def test_a_read_sees_the_latest_write(tmp_path, read):
    with closing(await open_storage(tmp_path)) as storage:
        for value in (b"first", b"second"):
            put(storage, b"a", b"overwritten")
            put(storage, b"a", value)
            assert read(storage) == value


@on_virtual_host
async def test_a_snapshot_sees_only_earlier_writes(tmp_path):
    with closing(await open_storage(tmp_path)) as storage:
        put(storage, b"a", b"before")
        with closing(storage.view()) as snapshot:
            put(storage, b"a", b"after")
            assert storage.get(b"a") == b"after"
            assert snapshot.scan(b"a", None, 9) == [(b"a", b"before")]


@pytest.mark.parametrize("count", [1, MAX_HELD_BATCHES + 1])
@on_virtual_host
async def test_a_kill_loses_no_write_and_acknowledges_no_unsynced_write(tmp_path, count):
    pairs, acknowledged = {b"key%d" % number: b"synced" for number in range(count)}, []

    async def write():
        for key, value in pairs.items():
            put(storage, key, value)
        await storage.wait_durable()
        put(storage, b"unsynced", b"1")
        storage.when_durable(lambda: acknowledged.append(True))
        put(storage, b"lazy", b"2", lazily=True)

    host = new_server_host()
    with closing(await run_on(host, open_storage(tmp_path))) as storage:
        await run_on(host, write())
        host.close()  # a member is killed by closing its host and then its storage
    await asyncio.sleep(1)
    assert not acknowledged
    with closing(await open_storage(tmp_path)) as reopened:
        assert dict(reopened.scan(b"a", None, 100)) == pairs | {b"unsynced": b"1", b"lazy": b"2"}


@on_virtual_host
async def test_a_write_is_not_acknowledged_while_the_fsync_is_stalled(tmp_path):
    with closing(await open_storage(tmp_path)) as storage:
        storage.delay_syncs(60)
        put(storage, b"a", b"1")
        durable = asyncio.create_task(storage.wait_durable())
        await asyncio.sleep(10)
        assert not durable.done()
        storage.delay_syncs(0)
        await asyncio.wait_for(durable, 1)
