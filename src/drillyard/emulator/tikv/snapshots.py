"""Generates, receives and installs region snapshots.

A snapshot is a sequence of parts. The first part holds the region metadata. Each later part holds about `PART_BYTES`
of key-value pairs, or more if a single pair is larger. Other tasks get to run between parts. Parts are
length-prefixed, because the transport may split the byte stream anywhere. An oversized part is rejected before it is
buffered.

Received parts are staged under separate storage keys and do not affect live data. They are kept until the replica
record marks the installation as complete, so the installation can be repeated after a crash.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncGenerator, AsyncIterator

from google.protobuf.message import DecodeError

from drillyard.emulator.host.storage import Batch, Storage, StorageSnapshot
from drillyard.emulator.store.region import Region, region_spans
from drillyard.emulator.store.state import ColumnFamily
from drillyard.emulator.tikv.records import (
    data_range,
    from_storage_key,
    incoming_snapshot_key,
    incoming_snapshot_range,
    pack_region,
    to_storage_key,
    unpack_region,
)
from drillyard.wire import drillpb
from drillyard.wire.rpc import MAX_MESSAGE, RpcError, Status

PART_BYTES = 128 << 10
MAX_PART_BYTES = PART_BYTES + MAX_MESSAGE  # no pair is larger than the gRPC message that wrote it
_LENGTH = struct.Struct(">I")


async def generate_snapshot_parts(region: Region, view: StorageSnapshot) -> AsyncGenerator[bytes, None]:
    """Yield the length-prefixed parts of a region snapshot: the metadata first, then the data from `view`."""
    yield _frame_part(drillpb.SnapshotPart(region=pack_region(region), absorbed=region.absorbed))
    part, size = drillpb.SnapshotPart(), 0
    for span in region_spans(region):
        for place, value in view.walk(*data_range(span)):
            part.pairs.add(key=from_storage_key(place), value=value, family=span.family)
            size += len(place) + len(value)
            if size >= PART_BYTES:
                yield _frame_part(part)
                part, size = drillpb.SnapshotPart(), 0
                await asyncio.sleep(0)
    if size:
        yield _frame_part(part)


def _frame_part(part: drillpb.SnapshotPart) -> bytes:
    body = part.SerializeToString()
    return _LENGTH.pack(len(body)) + body


async def _reassemble_parts(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Reassemble length-prefixed snapshot parts from a stream of arbitrary chunks."""
    gathered = bytearray()
    async for chunk in chunks:
        gathered += chunk
        while len(gathered) >= _LENGTH.size:
            length = _LENGTH.unpack_from(gathered)[0]
            if length > MAX_PART_BYTES:
                raise RpcError(Status.INVALID_ARGUMENT, f"a part of the snapshot is too large: {length} bytes")
            end = _LENGTH.size + length
            if len(gathered) < end:
                break
            yield bytes(gathered[_LENGTH.size : end])
            del gathered[:end]
    if gathered:
        raise RpcError(Status.INVALID_ARGUMENT, "the snapshot ends inside a part")


class RegionSnapshotReceiver:
    """Receives snapshots and stages them on disk, at most one per region at a time."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._arriving: set[int] = set()

    @property
    def snapshot_count(self) -> int:
        return len(self._arriving)

    async def receive(self, region_id: int, chunks: AsyncIterator[bytes]) -> Region:
        """Stage a snapshot on disk and return its region. If the transfer fails, the staged parts are deleted."""
        if region_id in self._arriving:
            raise RpcError(Status.ABORTED, f"another snapshot of region {region_id} is arriving")
        self._arriving.add(region_id)
        try:
            return await self._stage_parts(region_id, chunks)
        except BaseException:
            self.drop(region_id)
            raise
        finally:
            self._arriving.discard(region_id)

    def drop(self, region_id: int) -> None:
        if self._storage.failure is None:
            batch = Batch()
            batch.delete_range(*incoming_snapshot_range(region_id))
            self._storage.write(batch)

    async def _stage_parts(self, region_id: int, chunks: AsyncIterator[bytes]) -> Region:
        region: Region | None = None
        number = 0
        async for chunk in _reassemble_parts(chunks):
            if region is None:
                region = _decode_region(chunk, region_id)
                continue
            _decode_part(chunk)  # detect corruption now rather than during installation
            batch = Batch()
            batch.put(incoming_snapshot_key(region_id, number), chunk)
            self._storage.write(batch)
            number += 1
            await asyncio.sleep(0)
        if region is None:
            raise RpcError(Status.INVALID_ARGUMENT, "the snapshot has no region metadata")
        return region


def _decode_part(chunk: bytes) -> drillpb.SnapshotPart:
    try:
        return drillpb.SnapshotPart.FromString(chunk)
    except DecodeError as error:
        raise RpcError(Status.INVALID_ARGUMENT, f"a part of the snapshot cannot be read: {error}") from error


def _decode_region(chunk: bytes, region_id: int) -> Region:
    try:
        part = _decode_part(chunk)
        region = unpack_region(part.region, part.absorbed)
    except ValueError as error:
        raise RpcError(Status.INVALID_ARGUMENT, f"the first part of the snapshot cannot be read: {error}") from error
    if region.id != region_id or not region.is_initialized:
        raise RpcError(Status.INVALID_ARGUMENT, f"the snapshot is for region {region.id}, not {region_id}")
    return region


async def install_staged_snapshot(storage: Storage, region: Region) -> None:
    """Replace the region's data with the staged snapshot."""
    batch = Batch()
    for span in region_spans(region):
        batch.delete_range(*data_range(span))
    storage.write(batch)
    cursor, end = incoming_snapshot_range(region.id)
    while found := storage.scan(cursor, end, 1):
        place, chunk = found[0]
        batch = Batch()
        for pair in drillpb.SnapshotPart.FromString(chunk).pairs:
            batch.put(to_storage_key(pair.key, ColumnFamily(pair.family)), pair.value)
        storage.write(batch)
        cursor = place + b"\0"
        await asyncio.sleep(0)
