"""The slow score: how fast it rises and falls."""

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
    assert after(SlowScore(), [20.0]) == pytest.approx(4 / 3)
    assert after(SlowScore(), [0.2] + [0.001] * 999) == pytest.approx(1.01)
