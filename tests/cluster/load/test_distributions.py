"""Check each key distribution against its definition. The seeds are fixed, so failures are reproducible."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from drillyard.load import distributions
from drillyard.load.distributions import THETA, RecordChooser, Zipfian, fnv64, zeta

DRAWS = 40_000


def sample_counts(draw: RecordChooser, newest: int = 999, draws: int = DRAWS) -> Counter[int]:
    rng = random.Random(1)
    return Counter(draw(rng, newest) for _ in range(draws))


def share(counts: Counter[int], numbers: range) -> float:
    return sum(counts[number] for number in numbers) / counts.total()


@pytest.mark.parametrize("count", [1, 2, 63, 64, 65, 1000, 100_000])
def test_zeta_matches_the_direct_sum(count: int) -> None:
    assert zeta(count) == pytest.approx(sum(number**-THETA for number in range(1, count + 1)), rel=1e-8)


def test_zeta_of_ten_billion_is_the_constant_that_ycsb_has() -> None:
    assert zeta(10_000_000_000) == pytest.approx(26.46902820178302, rel=1e-9)


def test_hashes_are_those_of_ycsb() -> None:
    """The first records of every YCSB table are user6284781860667377211 and user8517097267634966620."""
    assert (fnv64(0), fnv64(1)) == (6284781860667377211, 8517097267634966620)
    assert fnv64(1, "big") == 6284782960179005422  # go-ycsb hashes in big-endian order


def test_zipfian_ranks() -> None:
    ranks, rng = Zipfian(1000), random.Random(1)
    counts = Counter(ranks.draw(rng) for _ in range(DRAWS))
    assert min(counts) == 0
    assert max(counts) < 1000
    for first in (1, 2, 10, 100, 500):  # cumulative share of the top ranks
        assert share(counts, range(first)) == pytest.approx(zeta(first) / zeta(1000), abs=0.025)


@pytest.mark.parametrize("count", [1, 2, 3])
def test_zipfian_covers_tiny_ranges(count: int) -> None:
    ranks, rng = Zipfian(count), random.Random(1)
    assert {ranks.draw(rng) for _ in range(1000)} == set(range(count))


def test_zipfian_requests_are_scrambled_and_as_popular_as_their_ranks() -> None:
    counts = sample_counts(distributions.zipfian(0, 1000))
    (first, most), (second, _) = counts.most_common(2)
    assert (first, second) == (fnv64(0) % 1000, fnv64(1) % 1000)
    assert most / DRAWS == pytest.approx(1 / zeta(10_000_000_001), abs=0.01)
    assert len(counts) > 990  # unpopular records are drawn too


def test_latest_prefers_the_newest_however_many_there_are() -> None:
    draw = distributions.latest(0)
    for newest in (0, 9, 999, 1000):
        counts = sample_counts(draw, newest, 5000)
        assert counts.most_common(1)[0][0] == newest
        assert counts[newest] / 5000 == pytest.approx(1 / zeta(newest + 1), abs=0.03)
        assert min(counts) >= 0


def test_hotspot() -> None:
    counts = sample_counts(distributions.hotspot(0, 1000, 0.2, 0.8))
    assert share(counts, range(200)) == pytest.approx(0.8, abs=0.01)
    assert share(counts, range(200, 1000)) == pytest.approx(0.2, abs=0.01)


@pytest.mark.parametrize("data_fraction", [0.0, 1.0])
def test_hotspot_without_a_cold_or_a_hot_part(data_fraction: float) -> None:
    assert set(sample_counts(distributions.hotspot(0, 10, data_fraction, 0.8), draws=1000)) == set(range(10))


def test_exponential() -> None:
    """95 % of the requests go to the newest 10 % of the records."""
    counts = sample_counts(distributions.exponential(0, 1000, 95, 0.1))
    assert share(counts, range(900, 1000)) == pytest.approx(0.95, abs=0.01)


def test_uniform_and_sequential() -> None:
    assert share(sample_counts(distributions.uniform(100, 1000)), range(100, 600)) == pytest.approx(0.5, abs=0.01)
    draw = distributions.sequential(5, 3)
    assert [draw(random.Random(1), 99) for _ in range(5)] == [5, 6, 7, 5, 6]
