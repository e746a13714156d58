"""Tests that the store engine installs valid snapshots and rejects malformed ones without damaging existing data."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from drillyard.emulator.host import raft_codec
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.storage import Batch, Storage, StorageOptions
from drillyard.emulator.raft.types import Message, MessageKind, SnapshotMeta
from drillyard.emulator.store.messages import Envelope
from drillyard.emulator.store.region import Epoch, Peer, Region, raft_configuration
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.state import ColumnFamily
from drillyard.emulator.tikv import engine as engine_module
from drillyard.emulator.tikv.engine import MAX_REMEMBERED_SNAPSHOT_ERRORS, REPLICA_SCAN_BATCH_SIZE, Engine, StoreIds
from drillyard.emulator.tikv.records import NORMAL, pack_region, pack_replica, replica_key, unpack_envelope
from drillyard.emulator.tikv.snapshots import MAX_PART_BYTES, _frame_part
from drillyard.wire import drillpb
from drillyard.wire.rpc import RpcError, Status
from tests.support.waiting import until_async

REGION = Region(7, b"", b"", Epoch(1, 2), (Peer(3, 1), Peer(4, 2)))
META = SnapshotMeta(9, 6, raft_configuration(REGION))
SNAPSHOT = Message(MessageKind.SNAPSHOT, 3, 4, 6, snapshot=META)
PAIRS = _frame_part(
    drillpb.SnapshotPart(
        pairs=[drillpb.Pair(key=b"k", value=b"v"), drillpb.Pair(key=b"k", value=b"l", family=ColumnFamily.LOCK)]
    )
)


class Nowhere:
    """A fake transport with no peers."""

    def flush(self) -> None:
        pass

    expect_flush = flush

    def send(self, target: int, envelope: bytes) -> None:
        pass

    async def send_snapshot(self, target: int, envelope: bytes, parts: AsyncIterator[bytes]) -> None:
        raise RpcError(Status.UNAVAILABLE, f"nobody takes a snapshot for peer {unpack_envelope(envelope).to.id}")


def play(scenario: Callable[[Engine], Awaitable[None]], home: Path) -> None:
    async def run() -> None:
        storage = Storage.open(home, "tikv", StorageOptions(reserve_bytes=0, low_water_bytes=0))
        transport: Any = Nowhere()
        engine = Engine(StoreIds(1, 2), storage, transport, StoreSettings(), Logger(2, "fatal"))
        broken: list[Exception] = []
        engine.on_broken = broken.append
        await engine.load(lambda n: 0)
        try:
            await scenario(engine)
            assert broken == []
        finally:
            engine.stop()
            storage.close()

    asyncio.run(run())


def packed(message: Message) -> bytes:
    return raft_codec.pack_message(Envelope(REGION.id, REGION.epoch, Peer(3, 1), Peer(4, 2), message))


async def chunks(*parts: bytes) -> AsyncIterator[bytes]:
    yield _frame_part(drillpb.SnapshotPart(region=pack_region(REGION)))
    for part in parts:
        yield part


async def installed(engine: Engine) -> None:
    def arrived() -> bool:
        return (engine.storage.get(b"zk"), engine.storage.get(b"xk")) == (b"v", b"l")

    await until_async(lambda: arrived() and engine.snapshot_counts() == (0, 0, 0), "the snapshot", interval_s=0.001)


def test_a_snapshot_is_moved_into_place(tmp_path: Path) -> None:
    async def scenario(engine: Engine) -> None:
        await engine.receive_snapshot(packed(SNAPSHOT), chunks(PAIRS))
        await installed(engine)

    play(scenario, tmp_path)


def test_a_snapshot_is_kept_until_a_busy_store_comes_to_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine's time budget allows only one region per turn here, so other regions are processed first."""
    monkeypatch.setattr(engine_module, "MAX_TURN_S", -1.0)

    async def scenario(engine: Engine) -> None:
        for region_id in range(100, 120):
            beat = Message(MessageKind.HEARTBEAT, 1000, 2000, 6)
            engine.deliver(
                raft_codec.pack_message(Envelope(region_id, Epoch(1, 2), Peer(1000, 1), Peer(2000, 2), beat))
            )
        await engine.receive_snapshot(packed(SNAPSHOT), chunks(PAIRS))
        await installed(engine)

    play(scenario, tmp_path)


ODD = {
    "no position": packed(Message(MessageKind.SNAPSHOT, 3, 4, 6)),
    "no message": raft_codec.pack_message(Envelope(REGION.id, REGION.epoch, Peer(3, 1), Peer(4, 2), None)),
    "other voters": packed(
        Message(
            MessageKind.SNAPSHOT,
            3,
            4,
            6,
            snapshot=SnapshotMeta(9, 6, raft_codec.unpack_configuration(drillpb.Configuration(voters=[3, 99]))),
        )
    ),
}


@pytest.mark.parametrize("envelope", ODD.values(), ids=ODD)
def test_a_message_that_brings_no_such_snapshot_is_refused(tmp_path: Path, envelope: bytes) -> None:
    async def scenario(engine: Engine) -> None:
        with pytest.raises(RpcError) as raised:
            await engine.receive_snapshot(envelope, chunks(PAIRS))
        assert raised.value.status is Status.INVALID_ARGUMENT
        await engine.receive_snapshot(packed(SNAPSHOT), chunks(PAIRS))
        await installed(engine)

    play(scenario, tmp_path)


def test_an_oversized_part_is_rejected_before_buffering(tmp_path: Path) -> None:
    async def scenario(engine: Engine) -> None:
        with pytest.raises(RpcError, match="part of the snapshot") as raised:
            await engine.receive_snapshot(packed(SNAPSHOT), chunks((MAX_PART_BYTES + 1).to_bytes(4, "big")))
        assert raised.value.status is Status.INVALID_ARGUMENT
        await engine.receive_snapshot(packed(SNAPSHOT), chunks(PAIRS))
        await installed(engine)

    play(scenario, tmp_path)


def test_a_part_that_cannot_be_read_is_refused_before_anything_is_replaced(tmp_path: Path) -> None:
    """If the part were persisted for installation, it would crash the store at every start."""

    async def scenario(engine: Engine) -> None:
        with pytest.raises(RpcError) as raised:
            await engine.receive_snapshot(packed(SNAPSHOT), chunks(PAIRS, b"\0\0\0\3\xff\xff\xff"))
        assert raised.value.status is Status.INVALID_ARGUMENT
        await engine.receive_snapshot(packed(SNAPSHOT), chunks(PAIRS))
        await installed(engine)

    play(scenario, tmp_path)


def test_many_replicas_are_taken_up_in_parts(tmp_path: Path) -> None:
    async def scenario(engine: Engine) -> None:
        count = 3 * REPLICA_SCAN_BATCH_SIZE
        batch = Batch()
        for region_id in range(1, count + 1):
            region = Region(region_id, b"%06d" % region_id, b"%06d" % (region_id + 1), Epoch(1, 1), REGION.peers)
            batch.put(replica_key(region_id), pack_replica(region, 4, NORMAL))
        engine.storage.write(batch)
        turns = 0

        async def count_turns() -> None:
            nonlocal turns
            while True:
                await asyncio.sleep(0)
                turns += 1

        counting = asyncio.get_running_loop().create_task(count_turns())
        await engine.load(lambda n: 0)
        counting.cancel()
        assert len(engine.store.replicas) == count
        assert turns > count

    play(scenario, tmp_path)


def test_snapshot_rejection_reasons_are_bounded(tmp_path: Path) -> None:
    async def scenario(engine: Engine) -> None:
        for peer_id in range(100, 100 + 2 * MAX_REMEMBERED_SNAPSHOT_ERRORS):
            message = Message(MessageKind.SNAPSHOT, 3, peer_id, 6, snapshot=META)
            engine.send_snapshot(Envelope(REGION.id, REGION.epoch, Peer(3, 2), Peer(peer_id, 1), message, REGION))
            await until_async(lambda: engine.snapshot_counts() == (0, 0, 0), "the refusal", interval_s=0)
        assert len(engine._snapshot_errors) == MAX_REMEMBERED_SNAPSHOT_ERRORS

    play(scenario, tmp_path)
