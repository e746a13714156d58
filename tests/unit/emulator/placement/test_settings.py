"""Test parsing the settings that affect the emulated PD."""

from __future__ import annotations

import json
from typing import Any

import pytest

from drillyard.emulator.placement.settings import (
    SETTING_PARSERS,
    PlacementSettings,
    apply_replicated_settings,
    parse_duration,
)


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("max-replicas", 5, 5),
        ("replication.max-replicas", 1.0, 1),
        ("location-labels", "zone,host", ("zone", "host")),
        ("location-labels", "", ()),
        ("isolation-level", "zone", "zone"),
        ("enable-placement-rules", "false", False),
        ("max-store-down-time", "60s", 60 * 10**9),
        ("schedule.split-merge-interval", "1h30m", 5400 * 10**9),
        ("leader-schedule-policy", "size", "size"),
        ("region-schedule-limit", 0, 0),
        ("low-space-ratio", 0.9, 0.9),
        ("enable-make-up-replica", True, True),
    ],
)
def test_a_change_is_read(key: str, value: Any, expected: Any) -> None:
    name = next(name for name in SETTING_PARSERS if key in (name, name.partition(".")[2]))
    placing = apply_replicated_settings(PlacementSettings(), {name: json.dumps(value)})
    assert getattr(placing, name.partition(".")[2].replace("-", "_")) == expected


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("max-replicas", 0),
        ("max-replicas", True),
        ("max-store-down-time", 60),
        ("max-store-down-time", "soon"),
        ("location-labels", ["zone", 3]),
        ("location-labels", "zone,,host"),
        ("leader-schedule-policy", "mood"),
        ("low-space-ratio", 1.5),
        ("merge-schedule-limit", -1),
        ("enable-joint-consensus", "yes"),
    ],
)
def test_invalid_value_is_rejected(key: str, value: Any) -> None:
    read = next(read for name, read in SETTING_PARSERS.items() if name.endswith(f".{key}"))
    with pytest.raises(ValueError, match=r"^expected "):
        read(value)


def test_every_setting_is_in_one_section() -> None:
    assert (
        len(SETTING_PARSERS) == len(PlacementSettings.__struct_fields__) - 1
    )  # the constraints come from a placement rule


@pytest.mark.parametrize(("text", "span"), [("1h30m", 5400 * 10**9), ("10ms", 10**7), ("1m1.5s", 61_500_000_000)])
def test_durations(text: str, span: int) -> None:
    assert parse_duration(text) == span


@pytest.mark.parametrize("text", ["", "10", "10x", "s", "1h 30m"])
def test_invalid_durations(text: str) -> None:
    assert parse_duration(text) is None
