"""Test the choice of region split keys."""

from __future__ import annotations

import pytest

from drillyard.emulator.store.region import Region
from drillyard.emulator.store.split_keys import SplitChecker, SplitLimits, strip_timestamp, valid_split_keys
from drillyard.wire import keys

WHOLE = Region(2)


def walked(count: int, limits: SplitLimits, size: int = 10) -> SplitChecker:
    survey = SplitChecker(limits)
    for number in range(count):
        survey.add_key(b"%06d" % number, size)
    return survey


@pytest.mark.parametrize(
    ("count", "parts"),
    [
        (10, [10]),
        (14, [14]),
        (15, [10, 5]),
        (24, [10, 14]),
        (25, [10, 10, 5]),
        (400, [10] * 10 + [300]),
    ],
)
def test_a_large_region_is_cut_into_parts_and_the_rest_is_not_made_too_small(count: int, parts: list[int]) -> None:
    by_size = walked(count, SplitLimits(split_bytes=100, max_bytes=150))
    by_keys = walked(count, SplitLimits(split_keys=10, max_keys=15))
    for survey in (by_size, by_keys):
        assert (survey.size, survey.count) == (10 * count, count)
        cuts = [int(key) for key in survey.split_keys_if_oversized(WHOLE)]
        ends = [*cuts, count]
        assert [end - start for start, end in zip([0, *cuts], ends, strict=True)] == parts


def test_new_regions_limit_allows_more_split_keys() -> None:
    assert (
        len(walked(400, SplitLimits(split_keys=10, max_keys=15, new_regions=100)).split_keys_if_oversized(WHOLE)) == 39
    )


@pytest.mark.parametrize("count", [2, 3, 50, 1000, 40_000])
def test_the_middle_is_found_in_regions_of_any_size(count: int) -> None:
    (key,) = walked(count, SplitLimits()).middle_key(WHOLE)
    assert abs(int(key) - count / 2) <= max(1, count / 50)


@pytest.mark.parametrize("count", [0, 1])
def test_region_with_fewer_than_two_keys_has_no_middle_key(count: int) -> None:
    assert walked(count, SplitLimits()).middle_key(WHOLE) == ()


def test_middle_key_is_chosen_by_size() -> None:
    survey = SplitChecker(SplitLimits())
    for number in range(100):
        survey.add_key(b"%06d" % number, 1000 if number < 10 else 1)
    (key,) = survey.middle_key(WHOLE)
    assert int(key) < 10


def test_versions_of_one_key_stay_together() -> None:
    encoded = keys.encode(b"a key of some length")
    assert strip_timestamp(encoded + b"\xff" * 8) == strip_timestamp(encoded) == encoded
    assert strip_timestamp(b"plain") == b"plain"
    region = Region(2, encoded, b"")
    assert valid_split_keys(region, [encoded + b"\x01" * 8, b"zz", b"zz"]) == (b"zz",), (
        "a region's start key is not a valid split key"
    )
    assert valid_split_keys(Region(2, b"", b"m"), [b"", b"a", b"m"]) == (b"a",)
