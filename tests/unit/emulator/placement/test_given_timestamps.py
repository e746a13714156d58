"""Test resetting PD's timestamp oracle to a given timestamp, as is done after a restore."""

from __future__ import annotations

import pytest

from drillyard.emulator.placement.timestamps import TimestampOracle, TsoTimestamp

HOUR_MS = 3_600_000


def oracle() -> TimestampOracle:
    """Return an oracle that has allocated five timestamps at physical time 1000 ms."""
    made = TimestampOracle(1000, 10_000)
    made.allocate(5, 1000)
    return made


@pytest.mark.parametrize(
    ("stamp", "now_ms", "refusal"),
    [
        (TsoTimestamp(999, 7), 1000, "the specified ts is smaller than now"),
        (TsoTimestamp(1500, 0), 2000, "the specified ts is smaller than now"),
        (TsoTimestamp(1000, 5), 1000, "the specified counter is smaller than now"),
        (TsoTimestamp(1000, 6), 1000, ""),
        (TsoTimestamp(1000 + HOUR_MS - 1, 0), 1000, ""),
        (TsoTimestamp(1000 + HOUR_MS, 0), 1000, "the specified ts is too larger than now"),
    ],
)
def test_only_a_later_timestamp_is_taken(stamp: TsoTimestamp, now_ms: int, refusal: str) -> None:
    assert oracle().find_reset_error(stamp, now_ms, HOUR_MS) == refusal


def test_the_next_timestamp_is_above_the_one_that_was_given() -> None:
    ours = oracle()
    ours.advance_past(TsoTimestamp(5000, 9))
    assert ours.allocate(1, 1000) == TsoTimestamp(5000, 10)
    ours.advance_past(TsoTimestamp(2000, 0))
    assert ours.allocate(1, 1000) == TsoTimestamp(5000, 11)
