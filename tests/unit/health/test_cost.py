"""Tests for computing the impact on clients over a time window."""

from __future__ import annotations

from drillyard.health.impact import LoadSecond, compute_impact
from drillyard.health.outage import ServiceGap


def gap(begins: float, ends: float | None, length_s: float = 0.0) -> ServiceGap:
    return ServiceGap(begins, ends, length_s if ends is None else ends - begins, 1, "tikv0", "tikv1")


def test_overlapping_gaps_count_once() -> None:
    cost = compute_impact(10, 20, [gap(9, 11), gap(10, 12), gap(10.5, 11), gap(15, 16), gap(5, 6), gap(21, 22)], ())
    assert (cost.away_s, cost.is_over) == (4.0, True)
    assert cost.text == "Clients could not write to some keys for 4.0 s."


def test_ongoing_gap_lasts_until_now() -> None:
    cost = compute_impact(10, 20, [gap(12, None, 8.0)], ())
    assert cost.text == "Clients have been unable to write to some keys for 8.0 s."


def test_no_impact_is_stated_explicitly() -> None:
    seconds = [LoadSecond(at, 100, 0, 1.0, 2.0) for at in (9.0, 11.0)]
    assert (
        compute_impact(10, 20, (), seconds).text == "Probe writes were not interrupted. No workload operations failed."
    )


def test_operations_outside_of_the_span_do_not_count() -> None:
    seconds = [LoadSecond(5.0, 1, 7, 1.0, 900.0), LoadSecond(11.0, 0, 1), LoadSecond(30.0, 1, 7, 1.0, 900.0)]
    cost = compute_impact(10, 20, (), seconds)
    assert (cost.failed, cost.slowest_ms) == (1, None)
    assert cost.text.endswith("1 operation in the workload failed.")
