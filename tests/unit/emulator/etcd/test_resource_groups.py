"""Test PD's resource groups. The expected messages come from a real PD 8.1."""

from __future__ import annotations

import pytest

from drillyard.emulator.pd.services.resource_groups import (
    GroupRefused,
    format_group,
    validate_group_update,
    validate_new_group,
)
from drillyard.wire import resource_manager as pb


def group(name: str = "g", priority: int = 0, rate: int | None = 100) -> pb.ResourceGroup:
    made = pb.ResourceGroup(name=name, mode=pb.RUMode, priority=priority)
    if rate is not None:
        made.r_u_settings.r_u.settings.fill_rate = rate
    return made


@pytest.mark.parametrize("wrong", [group(""), group("g" * 33), group(priority=17)])
def test_a_new_group_is_checked(wrong: pb.ResourceGroup) -> None:
    with pytest.raises(GroupRefused, match="ErrInvalidGroup"):
        validate_new_group(wrong)


@pytest.mark.parametrize(
    ("known", "wanted", "message"),
    [
        (None, group(), "the g resource group does not exist"),
        (group(), group(priority=17), "invalid resource group priority"),
        (group(), group(rate=None), "RU mode should set RU settings"),
        (pb.ResourceGroup(name="g"), group(), "only support reconfigure in same mode"),
    ],
)
def test_a_change_is_checked(known: pb.ResourceGroup | None, wanted: pb.ResourceGroup, message: str) -> None:
    with pytest.raises(GroupRefused, match=message):
        validate_group_update(known, wanted)


def test_group_json_omits_zero_values() -> None:
    assert format_group(validate_group_update(group(), group(priority=3, rate=200))) == {
        "name": "g",
        "mode": 1,
        "r_u_settings": {"r_u": {"settings": {"fill_rate": 200}, "state": {"initialized": False}}},
        "priority": 3,
    }
