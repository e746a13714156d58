"""Test the choice of the key ranges that a trial's setup places before it splits them into regions."""

from collections import Counter
from itertools import pairwise

import pytest

from drillyard.drills.trial.setup import MAX_PLACED_RANGES, choose_range_boundaries


def split_keys(regions):
    return [b"%04d" % number for number in range(1, regions)]


@pytest.mark.parametrize(("regions", "stores"), [(1, 3), (2, 3), (MAX_PLACED_RANGES, 5), (30, 30), (30, 40)])
def test_few_regions_are_placed_one_by_one(regions, stores):
    assert choose_range_boundaries(split_keys(regions), stores) == split_keys(regions)


@pytest.mark.parametrize("stores", [1, 3, 4, 5, 7, 13, 24, 30])
def test_each_store_gets_as_many_regions_as_if_they_were_placed_one_by_one(stores):
    for regions in (*range(1, 100), 1000):
        boundaries = choose_range_boundaries(split_keys(regions), stores)
        lengths = [end - start for start, end in pairwise([0, *map(int, boundaries), regions])]
        assert len(lengths) <= max(MAX_PLACED_RANGES, stores)
        assert 1 <= min(lengths) <= max(lengths) <= min(lengths) + 1
        placed = Counter(number % stores for number, length in enumerate(lengths) for _ in range(length))
        assert placed == Counter(number % stores for number in range(regions)), regions
