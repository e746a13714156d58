"""Fuzz the peer protocol. An invalid message must be rejected, be ignored or raise `RaftInvariantError`.

A correctly addressed message from another peer of the region is trusted. If it contradicts Raft's guarantees (a
commit index beyond the log, or a different entry at a committed index), then a disk has lost data or the peer is
faulty. The member then exits with `RaftInvariantError`, as TiKV would. No other exception is acceptable.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from fuzz_messages import fuzz, messages
from hypothesis import given
from hypothesis import strategies as st

from drillyard.emulator.host import raft_codec
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.storage import Storage, StorageOptions
from drillyard.emulator.raft.types import (
    HardState,
    LogEntry,
    Message,
    MessageKind,
    RaftInvariantError,
    RestoredRaftState,
    SnapshotMeta,
)
from drillyard.emulator.store.commands import Put, Write, encode_write
from drillyard.emulator.store.messages import Envelope
from drillyard.emulator.store.region import Epoch, Peer, Region, raft_configuration
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.state import MemoryState
from drillyard.emulator.store.store import RestoredReplica, Store
from drillyard.emulator.tikv.engine import Engine, StoreIds
from drillyard.emulator.tikv.records import pack_region, unpack_envelope
from drillyard.emulator.tikv.snapshots import _frame_part
from drillyard.wire import drillpb
from drillyard.wire.rpc import RpcError

ME, SECOND, THIRD = Peer(3, 1), Peer(4, 2), Peer(5, 3)
REGION = Region(2, b"b", b"y", Epoch(1, 3), (ME, SECOND, THIRD))
ENTRIES = tuple(LogEntry(6, index, encode_write(Write((Put(b"k%d" % index, b"v"),)), REGION)) for index in range(6, 10))
RESTORED = RestoredRaftState(raft_configuration(REGION), HardState(6, 0, 8), 5, 5, ENTRIES, applied=8)
NEAR = st.integers(0, 12)


def store() -> Store:
    """Return a store with one follower of a three-peer region. Its log has entries 6 to 9, committed up to 8."""
    made = Store(1, StoreSettings(), lambda n: 0)
    made.restore_replica(RestoredReplica(REGION, ME.id, RESTORED))
    return made


def encode_for_replica(sender: Peer, numbers: dict[str, Any], entries: list[bytes], extra: dict[str, Any]) -> bytes:
    """Encode a Raft message that is addressed to the local replica."""
    first = numbers.get("index", 0) + 1
    logged = tuple(LogEntry(numbers["term"], index, data) for index, data in enumerate(entries, first))
    message = Message(sender=sender.id, to=ME.id, entries=logged, **numbers, **extra)
    return raft_codec.pack_message(Envelope(REGION.id, REGION.epoch, sender, ME, message))


ANY = st.integers(-1, 12) | st.integers(0, 2**64 - 1)
PEERS = st.sampled_from([ME, SECOND]) | st.builds(Peer, ANY, ANY, st.integers(0, 4))
ENVELOPES = st.binary(max_size=30) | st.builds(
    Envelope,
    ANY,
    st.builds(Epoch, ANY, ANY),
    PEERS,
    PEERS,
    st.none() | st.builds(Message, st.integers(0, 11), ANY, ANY, ANY, ANY, ANY, ANY),
    st.sampled_from([None, None, REGION]),
    st.none() | st.tuples(st.binary(max_size=2), st.binary(max_size=2)),
    st.booleans(),
).map(raft_codec.pack_message)
EXTRA = st.fixed_dictionaries(
    {},
    optional={
        "reject": st.booleans(),
        "context": st.binary(max_size=9),
        "forced": st.booleans(),
        "snapshot": messages(drillpb.SnapshotMeta).map(raft_codec.unpack_meta),
    },
)
DATA = st.one_of(st.sampled_from([entry.data for entry in ENTRIES]), messages(drillpb.Command), st.binary(max_size=6))
DATA = DATA.map(lambda data: data if isinstance(data, bytes) else data.SerializeToString())
ADDRESSED = st.builds(
    encode_for_replica,
    st.sampled_from([SECOND, THIRD, Peer(9, 4)]),
    st.fixed_dictionaries(
        {"kind": st.integers(0, 16), "term": st.integers(5, 8)},
        optional=dict.fromkeys(("index", "log_term", "commit", "hint_index", "hint_term"), NEAR),
    ),
    st.lists(DATA, max_size=3),
    EXTRA,
)
# Appends that match the follower's log, but carry invalid entries and may commit them.
MATCHING_APPENDS = st.builds(
    encode_for_replica,
    st.just(SECOND),
    st.fixed_dictionaries(
        {"kind": st.just(int(MessageKind.APPEND)), "term": st.sampled_from([6, 7]), "log_term": st.just(6)},
        optional={"index": st.sampled_from([8, 9]), "commit": st.integers(8, 12)},
    ),
    st.lists(DATA, min_size=1, max_size=3),
    st.just({}),
)


def play(made: Store, envelopes: list[bytes], ticks: int) -> None:
    state = MemoryState()
    for packed in envelopes:
        try:
            envelope = unpack_envelope(packed)
        except raft_codec.MalformedRecord:
            continue
        if isinstance(envelope, Envelope):
            made.step(envelope)
        for _ in range(ticks):
            made.tick()
        settle(made, state)


def settle(made: Store, state: MemoryState) -> None:
    for _ in range(20):
        if not made.has_ready:
            return
        for said in made.ready(state):
            work = said.work
            for sent in (*work.messages, *work.deferred, *work.snapshots):
                raft_codec.pack_message(sent)
            if work.install and work.ready is not None:
                made.on_snapshot_installed(work.region.id, work.peer_id, work.ready.number)
            elif work.ready is not None:
                made.on_persisted(work.region.id, work.peer_id, work.ready.number)


@fuzz(150)
@given(st.lists(ENVELOPES | ADDRESSED | MATCHING_APPENDS, min_size=1, max_size=5), st.sampled_from([0, 1, 30]))
def check_store(envelopes: list[bytes], ticks: int) -> None:
    made = store()
    try:
        play(made, envelopes, ticks)
    except RaftInvariantError:
        return
    for replica in made.replicas.values():
        raft = replica.raft
        assert raft.applied <= raft.commit <= raft.last_index
        if replica.region.id == REGION.id:
            assert raft.commit >= 8
            assert raft.term >= 6


def test_store_survives_arbitrary_messages() -> None:
    check_store()


class NullTransport:
    def flush(self) -> None:
        pass

    expect_flush = flush

    def send(self, target: int, envelope: bytes) -> None:
        pass


PARTS = (
    _frame_part(drillpb.SnapshotPart(region=pack_region(REGION))),
    _frame_part(drillpb.SnapshotPart(pairs=[drillpb.Pair(key=b"c", value=b"v" * 50), drillpb.Pair(key=b"d")])),
    _frame_part(drillpb.SnapshotPart(pairs=[drillpb.Pair(key=b"e", value=b"w")])),
)
WHOLE = b"".join(PARTS)
META = SnapshotMeta(9, 6, raft_configuration(REGION))
SNAPSHOT_ENVELOPE = raft_codec.pack_message(
    Envelope(REGION.id, REGION.epoch, SECOND, ME, Message(MessageKind.SNAPSHOT, 4, 3, 6, snapshot=META))
)


@pytest.fixture
def engine(tmp_path: Path) -> Any:
    with asyncio.Runner() as runner:

        async def make() -> Engine:
            storage = Storage.open(tmp_path, "tikv", StorageOptions(reserve_bytes=0, low_water_bytes=0))
            transport: Any = NullTransport()
            made = Engine(StoreIds(1, 1), storage, transport, StoreSettings(), Logger(2, "fatal"))
            await made.load(lambda n: 0)
            return made

        made = runner.run(make())
        yield runner, made
        made.stop()
        made.storage.close()


def test_a_snapshot_that_is_cut_or_changed_is_refused(engine: tuple[asyncio.Runner, Engine]) -> None:
    """A corrupted snapshot is either rejected with a gRPC status or handled like an intact one, however it is
    chunked.
    """
    runner, made = engine
    broken: list[Exception] = []
    made.on_broken = broken.append

    @fuzz(150)
    @given(
        st.binary(max_size=40) | st.just(b""),
        st.integers(0, len(WHOLE)),
        st.integers(0, len(WHOLE)),
        st.integers(1, 300),
    )
    def sends(junk: bytes, start: int, end: int, piece: int) -> None:
        data = WHOLE[:start] + junk + WHOLE[end:]

        async def chunks() -> AsyncIterator[bytes]:
            for at in range(0, len(data), piece):
                yield data[at : at + piece]

        async def receive() -> None:
            try:
                await made.receive_snapshot(SNAPSHOT_ENVELOPE, chunks())
            except RpcError:
                assert data != WHOLE or made.snapshot_counts()[2]

        runner.run(receive())
        assert broken == []

    sends()


def test_entries_that_cannot_be_read_are_refused_before_they_are_kept() -> None:
    """Regression test: such an entry was appended, and crashed the member when it was committed."""
    numbers = {"kind": int(MessageKind.APPEND), "term": 7, "log_term": 6, "index": 8, "commit": 9}
    with pytest.raises(raft_codec.MalformedRecord):
        unpack_envelope(encode_for_replica(SECOND, numbers, [b"\0"], {}))


@pytest.mark.parametrize(
    "command",
    [
        drillpb.Command(version=1, mutations=[drillpb.Mutation(key=b"c", family=9)]),
        drillpb.Command(version=1, mutations=[drillpb.Mutation(key=b"c", kind=drillpb.Mutation.Kind.EXPIRE)]),
        drillpb.Command(version=1, swap=drillpb.CompareAndSwap(key=b"c", family=9)),
    ],
)
def test_invalid_committed_entry_raises_an_invariant_error(command: drillpb.Command) -> None:
    numbers = {"kind": int(MessageKind.APPEND), "term": 7, "log_term": 6, "index": 9, "commit": 10}
    made, state = store(), MemoryState()
    state.put(b"c", b"v" * 8)
    made.step(unpack_envelope(encode_for_replica(SECOND, numbers, [command.SerializeToString()], {})))
    with pytest.raises(RaftInvariantError, match="entry 10 of region 2 is malformed"):
        settle(made, state)
