"""Test that Raft records survive an encoding round trip, and that malformed records are rejected."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from drillyard.emulator.host import raft_codec
from drillyard.emulator.raft.types import (
    ChangeKind,
    Configuration,
    ConfigurationChange,
    HardState,
    LogEntry,
    MemberChange,
    Message,
    MessageKind,
    SnapshotMeta,
)
from drillyard.wire import drillpb

NUMBERS = st.integers(0, 2**64 - 1)
NODES = st.frozensets(NUMBERS, max_size=4)
CHANGES = st.builds(
    ConfigurationChange,
    st.lists(st.builds(MemberChange, st.sampled_from(ChangeKind), NUMBERS), max_size=3).map(tuple),
)
ENTRIES = st.builds(LogEntry, NUMBERS, NUMBERS, st.binary(max_size=20), st.none() | CHANGES)
CONFIGURATIONS = st.builds(Configuration, NODES, NODES, NODES, NODES)
METAS = st.builds(SnapshotMeta, NUMBERS, NUMBERS, CONFIGURATIONS)
MESSAGES = st.builds(
    Message,
    kind=st.sampled_from(MessageKind),
    sender=NUMBERS,
    to=NUMBERS,
    term=NUMBERS,
    index=NUMBERS,
    log_term=NUMBERS,
    commit=NUMBERS,
    entries=st.lists(ENTRIES, max_size=3).map(tuple),
    reject=st.booleans(),
    hint_index=NUMBERS,
    hint_term=NUMBERS,
    context=st.binary(max_size=8),
    forced=st.booleans(),
    snapshot=st.none() | METAS,
)


@given(MESSAGES)
def test_a_message_comes_back_equal(message: Message) -> None:
    assert raft_codec.unpack_message(raft_codec.pack_message(message)) == message


@given(ENTRIES)
def test_an_entry_comes_back_equal(entry: LogEntry) -> None:
    assert raft_codec.decode_entry(raft_codec.encode_entry(entry)) == entry


def test_message_encoding_is_stable() -> None:
    """The field order is part of the wire protocol between members."""
    message = Message(MessageKind.APPEND, 1, 2, 3, 4, 5, 6, (LogEntry(3, 5, b"x"),), hint_index=7, hint_term=8)
    assert raft_codec.pack_message(message).hex() == "9e0501020304050691940305c40178c0c20708c400c2c0"


@pytest.mark.parametrize("term", [-1, "1", 1.5, None])
def test_a_term_that_is_no_natural_number_is_refused(term) -> None:
    with pytest.raises(raft_codec.MalformedRecord):
        raft_codec.unpack_message(raft_codec.pack_message(Message(MessageKind.VOTE, 1, 2, term)))


@given(METAS)
def test_snapshot_metadata_round_trips(meta: SnapshotMeta) -> None:
    assert raft_codec.unpack_meta(raft_codec.pack_meta(meta)) == meta


@given(NUMBERS, NUMBERS, NUMBERS)
def test_hard_states_and_positions_come_back_equal(first: int, second: int, third: int) -> None:
    state = HardState(first, second, third)
    assert raft_codec.decode_hard_state(raft_codec.encode_hard_state(state)) == state
    assert raft_codec.decode_position(raft_codec.encode_position(first, second)) == (first, second)


def test_leaving_the_joint_configuration_is_not_an_ordinary_entry() -> None:
    leave = LogEntry(3, 7, b"", ConfigurationChange())
    assert raft_codec.decode_entry(raft_codec.encode_entry(leave)).change == ConfigurationChange()
    assert raft_codec.decode_entry(raft_codec.encode_entry(LogEntry(3, 7))).change is None


@pytest.mark.parametrize("garbage", [b"\xff", b"\x08", b"\x1a\x7f"])
def test_garbage_is_refused(garbage: bytes) -> None:
    for decode in (
        raft_codec.decode_entry,
        raft_codec.decode_hard_state,
        raft_codec.decode_position,
        raft_codec.unpack_message,
    ):
        with pytest.raises(raft_codec.MalformedRecord):
            decode(garbage)


def test_kinds_that_do_not_exist_are_refused() -> None:
    with pytest.raises(raft_codec.MalformedRecord, match="99"):
        raft_codec.unpack_message(raft_codec.pack_message(Message(99, 1, 2, 3)))
    packed = drillpb.Entry(change=drillpb.ConfigurationChange(changes=[drillpb.Change(kind=9, node=1)]))
    with pytest.raises(raft_codec.MalformedRecord, match="kind 9"):
        raft_codec.unpack_entry(packed)
