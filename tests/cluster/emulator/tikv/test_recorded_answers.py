"""Emulated stores give the recorded answers of a real TiKV 8.1.0, except those in `recorded/differences.toml`."""

from __future__ import annotations

import tomllib
from pathlib import Path
from typing import Any

import pytest

from tests.support.recordings import RECORDED, SETS, differing_fields, load
from tests.support.replaying import replay

LISTED = tomllib.loads((RECORDED / "differences.toml").read_text())
MOST_IN_1000 = 5


@pytest.mark.timeout(400)
@pytest.mark.parametrize("name", SETS)
def test_only_the_listed_answers_differ(name: str, tmp_path: Path) -> None:
    topology, steps = load(name)
    listed = LISTED.get(name, {})
    found = replay(topology, steps, tmp_path)
    unlisted = [str(one) for one in found if listed.get(one.step.name, {}).get("fields") != one.fields]
    assert not unlisted, "\n".join(unlisted)
    assert set(listed) == {one.step.name for one in found}, "a listed difference no longer exists"
    assert 1000 * sum(not entry.get("not-in-8-1") for entry in listed.values()) <= MOST_IN_1000 * len(steps)


def test_each_listed_difference_has_a_set_and_a_reason() -> None:
    assert set(LISTED) <= set(SETS)
    assert all(entry["reason"] for listed in LISTED.values() for entry in listed.values())


@pytest.mark.parametrize(
    ("real", "got", "fields"),
    [
        ({"error": {"abort": "a"}}, {"error": {"abort": "b"}}, []),
        ({"error": {"abort": "a"}}, {"error": {"retryable": "a"}}, ["error.abort", "error.retryable"]),
        ({"region_error": {"message": "a"}}, {}, ["region_error"]),
        ({"pairs": [{"value": "a"}]}, {"pairs": [{"value": "b"}]}, ["pairs.value"]),
        ({"pairs": [{}]}, {"pairs": [{}, {}]}, ["pairs"]),
    ],
)
def test_all_but_the_wording_is_compared(real: Any, got: Any, fields: list[str]) -> None:
    assert list(differing_fields(real, got)) == fields
