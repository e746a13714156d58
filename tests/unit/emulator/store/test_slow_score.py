"""Test how fast a store's slow score rises and falls."""

from __future__ import annotations

import pytest

from drillyard.emulator.store.slow_score import SlowScore


def after(score: SlowScore, syncs: list[float]) -> float:
    for took_s in syncs:
        score.on_sync(took_s)
    score.end_round()
    return score.value


def test_a_slow_disk_doubles_it_and_it_recovers_in_five_minutes() -> None:
    score = SlowScore()
    assert [after(score, [0.2] * 15) for _ in range(8)] == [2, 4, 8, 16, 32, 64, 100, 100]
    assert [after(score, [0.001]) for _ in range(100)] == [*range(99, 0, -1), 1]


def test_one_slow_sync_counts_little() -> None:
    assert after(SlowScore(), [0.15] + [0.001] * 999) == pytest.approx(4 / 3)


def test_the_interval_says_what_is_slow_and_how_long_a_round_is() -> None:
    assert after(SlowScore(0.5), [0.4] * 30) == 1
    assert after(SlowScore(0.05), [0.06] * 3) == 2
    assert SlowScore(0.05).round_s == pytest.approx(1.5)


def test_a_sync_that_hangs_counts_in_each_round_and_only_once() -> None:
    score = SlowScore()
    for syncing_s in (3.01, 6.01, 9.01):
        score.end_round(syncing_s)
    assert score.value == 8
    assert after(score, [9.02]) == 7
