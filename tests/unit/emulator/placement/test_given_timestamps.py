"""A client can have PD go on from a timestamp that it gives, as after a restore."""

from __future__ import annotations

import pytest

from drillyard.emulator.placement.timestamps import Oracle, Stamp

HOUR_MS = 3_600_000


def oracle() -> Oracle:
    """It has granted five stamps in the millisecond 1000."""
    made = Oracle(1000, 10_000)
    made.grant(5, 1000)
    return made


@pytest.mark.parametrize(
    ("stamp", "now_ms", "refusal"),
    [
        (Stamp(999, 7), 1000, "the specified ts is smaller than now"),
        (Stamp(1500, 0), 2000, "the specified ts is smaller than now"),
        (Stamp(1000, 5), 1000, "the specified counter is smaller than now"),
        (Stamp(1000, 6), 1000, ""),
        (Stamp(1000 + HOUR_MS - 1, 0), 1000, ""),
        (Stamp(1000 + HOUR_MS, 0), 1000, "the specified ts is too larger than now"),
    ],
)
def test_only_a_later_timestamp_is_taken(stamp: Stamp, now_ms: int, refusal: str) -> None:
    assert oracle().refusal(stamp, now_ms, HOUR_MS) == refusal


def test_the_next_timestamp_is_above_the_one_that_was_given() -> None:
    ours = oracle()
    ours.go_on_from(Stamp(5000, 9))
    assert ours.grant(1, 1000) == Stamp(5000, 10)
    ours.go_on_from(Stamp(2000, 0))
    assert ours.grant(1, 1000) == Stamp(5000, 11)
