"""Rates and latencies vary, but keep their mean."""

import statistics

import pytest

from drillyard.emulator.host.fluctuation import PERIOD_S, Fluctuation


def test_the_factor_varies_around_one_within_its_amplitude():
    factor = Fluctuation(0.5, 100.0)
    values = [factor.at(100 + step / 10) for step in range(30_000)]
    assert 0.5 <= min(values) < 0.8
    assert 1.2 < max(values) <= 1.5
    assert statistics.mean(values) == pytest.approx(1, abs=0.01)


def test_the_warped_clock_never_runs_backwards_or_far_from_the_true_one():
    factor = Fluctuation(0.9, 0.0)
    times = [factor.warp(second) for second in range(3000)]
    assert times == sorted(times)
    assert 3 < max(abs(time - second) for second, time in enumerate(times)) <= 0.9 * PERIOD_S[1]
