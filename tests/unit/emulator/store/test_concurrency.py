"""Test how reads interact with in-flight prewrites."""

from __future__ import annotations

from drillyard.emulator.store.concurrency import MAX_RECENT_COMMITS, ConcurrencyState
from drillyard.emulator.store.mvcc import MAX_TS


def test_a_prewrite_commits_after_all_reads() -> None:
    state = ConcurrencyState()
    for ts in (10, 7, MAX_TS):
        state.on_read(ts)
    assert state.read_ts == 10
    assert state.begin_prewrite([b"k"]).least_commit_ts == 11


def test_readers_wait_for_prewrites_that_may_be_visible() -> None:
    state, ended = ConcurrencyState(), []
    state.on_read(10)
    first = state.begin_prewrite([b"a", b"k"])
    state.on_read(20)
    second = state.begin_prewrite([b"k"])
    assert state.prewrite_blocking_key(b"k", 10) is None
    assert state.prewrite_blocking_key(b"k", 11) is first
    assert state.prewrite_blocking_key(b"j", 99) is None
    assert state.prewrite_blocking_range(b"b", b"", 20) is first
    assert state.prewrite_blocking_range(b"b", b"k", 20) is None
    state.add_done_callback(first, lambda: ended.append("first"))
    state.end_prewrite(first)
    state.end_prewrite(first)
    assert ended == ["first"]
    assert state.prewrite_blocking_key(b"k", 20) is None
    assert state.prewrite_blocking_range(b"", b"", 21) is second
    state.end_prewrite(second)
    assert state.prewrite_blocking_range(b"", b"", MAX_TS) is None


def test_each_new_leader_needs_a_timestamp() -> None:
    state = ConcurrencyState()
    assert not state.is_synced(2, (6, 1))
    state.sync_max_ts(2, (6, 1), 500)
    assert state.read_ts == 500
    assert state.is_synced(2, (6, 1))
    assert not state.is_synced(2, (7, 1))
    assert not state.is_synced(2, (6, 2))


def test_old_commits_are_forgotten() -> None:
    state = ConcurrencyState()
    for start in range(MAX_RECENT_COMMITS + 1):
        state.on_commit(start)
    assert [state.was_committed(start) for start in (0, 1, MAX_RECENT_COMMITS)] == [False, True, True]
