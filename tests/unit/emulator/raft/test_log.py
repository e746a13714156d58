"""Check the Raft log against a plain list, and its stable index against a model disk."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from drillyard.emulator.raft import LogEntry, RaftInvariantError
from drillyard.emulator.raft.log import ENTRY_OVERHEAD_BYTES, EntryLog, entry_size

rising = st.lists(st.integers(1, 4), max_size=8).map(sorted)


def entries_of(terms: list[int], first: int = 1) -> tuple[LogEntry, ...]:
    return tuple(LogEntry(term, index, b"x" * index) for index, term in enumerate(terms, first))


@given(rising, rising, st.integers(0, 9))
def test_append_makes_the_log_match_or_is_rejected(ours: list[int], theirs: list[int], index: int) -> None:
    log = EntryLog(0, 0, entries_of(ours), 0)
    leader = (0, *theirs)
    index = min(index, len(theirs))
    entries = entries_of(theirs)[index:]
    if log.maybe_append(index, leader[index], entries):
        assert (index == 0) or ours[index - 1] == leader[index]
        kept = [log.term_at(place) for place in range(1, index + len(entries) + 1)]
        assert kept[index:] == theirs[index:]
        if ours[index : len(theirs)] == theirs[index:]:
            assert log.last_index == max(len(ours), len(theirs)), "an old message must not shorten the log"
        assert log.bytes == sum(map(entry_size, log.slice(1, log.last_index, 1 << 20)))
    else:
        assert index > len(ours) or ours[index - 1] != leader[index]
        assert log.last_index == len(ours)


@given(rising, rising)
def test_conflict_hints_find_the_last_matching_entry(ours: list[int], theirs: list[int]) -> None:
    follower, leader = EntryLog(0, 0, entries_of(ours), 0), EntryLog(0, 0, entries_of(theirs), 0)
    following, exchanges = len(theirs), 0
    while follower.term_at(following) != leader.term_at(following):
        index, term = follower.find_conflict_by_term(following, leader.term_at(following) or 0)
        after, _ = leader.find_conflict_by_term(index, term) if term else (index, 0)
        assert after < following
        for place in range(after + 1, min(following, len(ours)) + 1):
            assert ours[place - 1] != theirs[place - 1], "a matching entry must not be skipped"
        following, exchanges = after, exchanges + 1
    assert exchanges <= len(set(ours) | set(theirs)) + 1


@given(rising, st.integers(0, 9), st.integers(1, 5))
def test_find_conflict_by_term_matches_brute_force(terms: list[int], index: int, term: int) -> None:
    log = EntryLog(0, 0, entries_of(terms), 0)
    fitting = [place for place in range(1, min(index, len(terms)) + 1) if terms[place - 1] <= term]
    expected = max(fitting, default=0)
    assert log.find_conflict_by_term(index, term) == (expected, terms[expected - 1] if expected else 0)


@given(rising, st.integers(1, 9), st.integers(0, 9), st.integers(0, 400))
def test_slice_is_a_prefix_within_the_limit(terms: list[int], start: int, end: int, limit: int) -> None:
    log = EntryLog(0, 0, entries_of(terms), 0)
    end = min(end, len(terms))
    cut = log.slice(start, end, limit)
    assert list(cut) == list(entries_of(terms)[start - 1 : end])[: len(cut)]
    assert bool(cut) == (start <= end)
    assert len(cut) <= 1 or sum(map(entry_size, cut)) <= limit


@settings(max_examples=300)
@given(st.lists(st.tuples(st.sampled_from("atmps"), st.integers(1, 8), st.integers(0, 3)), max_size=25))
def test_stable_never_claims_what_the_disk_does_not_hold(steps: list[tuple[str, int, int]]) -> None:
    """The disk writes batches atomically and in order. Every entry up to `stable` must be on it with the same term."""
    log = EntryLog(0, 0, (), 0)
    disk: list[LogEntry] = []
    batches: list[tuple[int, tuple[LogEntry, ...]]] = []
    number, term, done = 0, 1, 0
    for kind, index, back in steps:
        if kind == "a":
            log.append(LogEntry(term, log.last_index + 1))
        elif kind == "t" and log.last_index:  # a leader of some term replaces the tail, perhaps with an older term
            index = min(index, log.last_index)
            term += 1
            new = max(term - back, log.term_at(index - 1) or 0)
            log.maybe_append(index - 1, log.term_at(index - 1) or 0, (LogEntry(new, index),))
        elif kind == "m" and log.unsaved <= log.last_index:
            number += 1
            batches.append((number, log.take_unsaved()))
            log.record_write_batch(number)
        elif kind == "p" and batches:
            done, entries = batches.pop(0)
            disk[entries[0].index - 1 :] = entries
            log.mark_persisted(done)
        elif kind == "s":
            log.mark_persisted(done)
        assert log.stable <= len(disk)
        assert [one.term for one in disk[: log.stable]] == [log.term_at(at) for at in range(1, log.stable + 1)]
    for done, entries in batches:
        disk[entries[0].index - 1 :] = entries
        log.mark_persisted(done)
    if log.unsaved > log.last_index:
        assert log.stable == log.last_index == len(disk)


def test_an_overwritten_batch_does_not_count_when_the_same_entry_comes_back() -> None:
    log = EntryLog(0, 0, (), 0)
    for number, term in enumerate((1, 2, 1), 1):
        log.maybe_append(0, 0, (LogEntry(term, 1),))
        log.take_unsaved()
        log.record_write_batch(number)
    log.mark_persisted(1)
    assert log.stable == 0, "batch 2 may still overwrite what batch 1 wrote"
    log.mark_persisted(3)
    assert log.stable == 1


def test_compaction_forgets_the_front_and_remembers_its_end() -> None:
    log = EntryLog(0, 0, entries_of([1, 1, 2, 3]), 4)
    log.compact(3)
    log.compact(1)
    assert (log.first_index, log.last_index, log.term_at(3), log.term_at(2)) == (4, 4, 2, None)
    assert log.bytes == ENTRY_OVERHEAD_BYTES + 4
    assert log.maybe_append(3, 2, ())
    assert log.find_conflict_by_term(2, 9) == (2, 0)
    assert log.find_conflict_by_term(4, 1) == (3, 0)


def test_a_snapshot_replaces_everything_and_is_durable_with_its_own_batch() -> None:
    log = EntryLog(0, 0, entries_of([1, 1, 1, 1]), 1)
    log.append(LogEntry(2, 5))
    log.take_unsaved()
    log.record_write_batch(1)
    log.restore(3, 2)
    log.record_write_batch(2)
    assert (log.first_index, log.last_index, log.commit, log.bytes) == (4, 3, 3, 0)
    log.mark_persisted(1)
    assert log.stable < 3
    log.mark_persisted(2)
    assert log.stable == 3


def test_what_is_committed_is_never_replaced_and_never_missing() -> None:
    log = EntryLog(0, 0, entries_of([1, 1]), 2)
    with pytest.raises(RaftInvariantError, match="is committed"):
        log.maybe_append(1, 1, (LogEntry(2, 2),))
    with pytest.raises(RaftInvariantError, match="data was lost"):
        log.commit_to(3)
    with pytest.raises(RaftInvariantError, match="the log spans"):
        EntryLog(0, 0, entries_of([1]), 2)
