"""Test how a follower tracks safe timestamps for stale reads."""

from __future__ import annotations

from drillyard.emulator.store.safe_timestamps import RETENTION_S, SafeTimestamps


def test_a_timestamp_is_in_effect_when_its_entry_is_applied() -> None:
    known = SafeTimestamps()
    assert known.record_stale_read(7, 1, 0.0)
    assert not known.record_stale_read(7, 1, 1.0)
    known.update(7, 1, ts=100, index=9)
    assert known.get(7, 1, applied=8) == 0
    assert known.get(7, 1, applied=9) == 100
    known.update(7, 1, ts=90, index=10)
    assert known.get(7, 1, applied=10) == 100  # the safe timestamp never decreases


def test_safe_timestamp_advances_on_a_lagging_replica() -> None:
    known = SafeTimestamps()
    known.record_stale_read(7, 1, 0.0)
    for index in range(10, 20):  # the leader is always ahead
        known.update(7, 1, ts=index * 10, index=index)
        known.get(7, 1, applied=index - 3)
    assert known.get(7, 1, applied=17) >= 130


def test_range_change_resets_the_safe_timestamp() -> None:
    known = SafeTimestamps()
    known.record_stale_read(7, 1, 0.0)
    known.update(7, 1, ts=100, index=9)
    assert known.get(7, 2, applied=9) == 0
    assert known.record_stale_read(7, 2, 1.0)
    known.update(7, 1, ts=200, index=10)  # a late response for the old version
    assert known.get(7, 2, applied=99) == 0


def test_regions_without_stale_reads_are_dropped() -> None:
    known = SafeTimestamps()
    known.record_stale_read(7, 1, 0.0)
    known.record_stale_read(8, 3, RETENTION_S)
    assert list(known.active_regions(RETENTION_S + 1)) == [(8, 3)]
    assert list(known.active_regions(2 * RETENTION_S + 1)) == []
