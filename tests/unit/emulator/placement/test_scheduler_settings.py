"""Test per-scheduler settings. The expected values come from a real PD 8.1."""

from __future__ import annotations

from typing import Any

import pytest

from drillyard.emulator.placement.config_schema import SettingRefused
from drillyard.emulator.placement.scheduler_settings import (
    find_settings_error,
    parse_new_scheduler,
    patch_settings,
    replace_settings,
    schedulers_payload,
    settings_with_defaults,
    visible_settings,
)

HOT = "balance-hot-region-scheduler"
WRONG = "[PD:scheduler:ErrSchedulerConfig]wrong scheduler config"


def test_a_change_is_shown() -> None:
    state = patch_settings(HOT, {}, {"min-hot-byte-rate": 200, "strict-picking-store": "false", "nosuch": 1})
    assert state == {"min-hot-byte-rate": 200, "strict-picking-store": "false"}
    assert visible_settings(HOT, state)["min-hot-byte-rate"] == 200
    assert "forbid-rw-type" not in visible_settings(HOT, state)
    assert visible_settings(HOT, {"forbid-rw-type": "read"})["forbid-rw-type"] == "read"
    assert visible_settings("shuffle-region-scheduler", {}) == ["leader", "follower", "learner"]
    assert visible_settings("evict-slow-store-scheduler", {}) == {"recovery-duration": 600, "evict-stores": None}
    assert visible_settings("random-merge-scheduler", {}) is None


@pytest.mark.parametrize(
    ("change", "mistake"),
    [
        ({"read-priorities": ["byte"]}, f"{WRONG} priorities should have at least 2 dimensions"),
        ({"read-priorities": ["byte", "byte"]}, f"{WRONG} priorities shouldn't be repeated"),
        ({"read-priorities": ["byte", "x"]}, f"{WRONG} invalid scheduling dimensions"),
        ({"rank-formula-version": "v3"}, f"{WRONG} invalid rank-formula-version"),
        ({"split-thresholds": 3}, f"{WRONG} invalid split-thresholds, should be in range [0.01, 1.0]"),
        ({"forbid-rw-type": "write"}, ""),
    ],
)
def test_settings_of_the_hot_region_scheduler_are_checked(change: dict[str, Any], mistake: str) -> None:
    assert find_settings_error(HOT, settings_with_defaults(HOT, patch_settings(HOT, {}, change))) == mistake


def test_a_value_of_another_type_is_refused() -> None:
    message = (
        "json: cannot unmarshal string into Go struct field hotRegionSchedulerConfig.min-hot-byte-rate of type float64"
    )
    with pytest.raises(SettingRefused) as refused:
        patch_settings(HOT, {}, {"min-hot-byte-rate": "x"})
    assert str(refused.value) == message


def test_no_op_schedulers_can_be_created() -> None:
    wanted = {"start_key": "a", "end_key": "b", "range_name": "test"}
    name, state = parse_new_scheduler("scatter-range", wanted)
    assert name == "scatter-range-test"
    assert visible_settings(name, state) == {"range-name": "test", "start-key": "a", "end-key": "b"}
    assert replace_settings(name, state, {"start-key": "c"})["start-key"] == "c"
    name, state = parse_new_scheduler("grant-hot-region-scheduler", {"store-leader-id": "1", "store-id": "1,2"})
    assert visible_settings(name, state) == {"store-id": [1, 2], "store-leader-id": 1}


@pytest.mark.parametrize(
    ("name", "wanted", "message", "status"),
    [
        ("scatter-range", {"start_key": "a"}, "[PD:apiutil:ErrOptionNotExist]the option end_key does not exist", "500"),
        ("grant-hot-region-scheduler", {}, "missing leader id", "400"),
        (
            "grant-hot-region-scheduler",
            {"store-leader-id": "1", "store-id": "x"},
            '[PD:strconv:ErrStrconvParseUint]parse uint error: strconv.ParseUint: parsing "x": invalid syntax',
            "500",
        ),
    ],
)
def test_a_scheduler_needs_its_arguments(name: str, wanted: dict[str, Any], message: str, status: str) -> None:
    with pytest.raises(SettingRefused) as refused:
        parse_new_scheduler(name, wanted)
    assert (str(refused.value), refused.value.kind) == (message, status)


def test_the_settings_of_all_schedulers_are_in_the_order_of_their_names() -> None:
    whole = [{"end-key": "", "start-key": ""}]
    assert schedulers_payload({"label-scheduler": {}, "balance-leader-scheduler": {"batch": 3}}) == {
        "balance-leader-scheduler": {"batch": 3, "ranges": whole},
        "label-scheduler": {"name": "label-scheduler", "ranges": whole},
    }
