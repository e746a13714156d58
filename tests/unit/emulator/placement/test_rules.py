"""Test the validation, precedence and versioning of placement rules."""

from __future__ import annotations

from typing import Any

import pytest

from drillyard.emulator.placement.rules import (
    PLACEMENT_RULES_KEY,
    PlacementRuleSet,
    RuleRefused,
    default_rule,
    find_replication_change_error,
    find_rule_error,
    matches_constraints,
    parse_placement_rule,
)
from drillyard.emulator.placement.settings import PlacementSettings

CONTENT = "[PD:placement:ErrRuleContent]invalid rule content,"
BUILD = "[PD:placement:ErrBuildRuleList]build rule list failed,"
KEY = "7480000000000000FF0500000000000000F8"
LATER = "7480000000000000FF0600000000000000F8"


def rule(**fields: Any) -> Any:
    return parse_placement_rule({"group_id": "a", "id": "b", "role": "voter", "count": 1} | fields)


def rule_set() -> PlacementRuleSet:
    return PlacementRuleSet.from_settings({}, PlacementSettings())


@pytest.mark.parametrize(
    ("fields", "mistake"),
    [
        ({}, ""),
        ({"role": "x"}, f"{CONTENT} invalid role x"),
        ({"count": 0}, f"{CONTENT} invalid count 0"),
        ({"role": "leader", "count": 2}, f"{CONTENT} define multiple leaders by count 2"),
        ({"start_key": "zz"}, "[PD:hex:ErrHexDecodingString]decode string zz error"),
        (
            {"start_key": "61"},
            f"{CONTENT} start key should be encoded in table mode: insufficient bytes to decode value",
        ),
        ({"start_key": LATER, "end_key": KEY}, f"{CONTENT} endKey should be greater than startKey"),
        ({"label_constraints": [{"key": "zone", "op": "x"}]}, f"{CONTENT} invalid op x"),
        (
            {"label_constraints": [{"key": "zone", "op": "in", "values": ["z9"]}]},
            f"{CONTENT} rule 'b' from rule group 'a' can not match any store",
        ),
    ],
)
def test_a_rule_is_checked(fields: dict[str, Any], mistake: str) -> None:
    assert find_rule_error(rule(**fields), "table", [{"zone": "z1"}, {"zone": "z2"}], 3) == mistake


def test_a_store_with_an_exclusive_label_has_to_be_named() -> None:
    tiflash = {"engine": "tiflash", "zone": "z1"}
    assert not matches_constraints(tiflash, [])
    assert matches_constraints(tiflash, [{"key": "engine", "op": "in", "values": ["tiflash"]}])
    assert not matches_constraints({"zone": "z1"}, [{"key": "zone", "op": "notIn", "values": ["z1"]}])


def test_versions_count_changes() -> None:
    made = rule_set().with_change(lambda wanted: wanted.put(rule(role="learner")), now_s=7)
    assert made.rules["a", "b"]["create_timestamp"] == 7
    assert "version" not in made.rules["a", "b"]
    again = made.with_change(lambda wanted: wanted.put(made.rules["a", "b"]), now_s=8)
    assert again == made
    more = made.with_change(lambda wanted: wanted.put(rule(role="learner", count=2)), now_s=8)
    assert (more.rules["a", "b"]["version"], more.rules["a", "b"]["create_timestamp"]) == (1, 7)


def test_every_key_needs_a_voter() -> None:
    with pytest.raises(RuleRefused, match="no rule left"):
        rule_set().with_change(lambda wanted: wanted.drop(lambda group, _: group == "pd"), now_s=0)

    def only_a_part(wanted: PlacementRuleSet) -> None:
        wanted.drop(lambda group, _: group == "pd")
        wanted.put(rule(start_key=KEY))

    with pytest.raises(RuleRefused) as refused:
        rule_set().with_change(only_a_part, now_s=0)
    assert (str(refused.value), refused.value.status) == (f"{BUILD} no rule for range {{, {KEY}}}", 500)


def test_group_can_override_earlier_groups() -> None:
    def change(wanted: PlacementRuleSet) -> None:
        wanted.put(rule(group_id="z"))
        wanted.put_group("z", 3, override=True)

    made = rule_set().with_change(change, now_s=0)
    assert [each["group_id"] for each in made.sorted()] == ["pd", "z"]
    assert [each["group_id"] for each in made.rules_for_range(b"", b"") or ()] == ["z"]
    assert made.bundle("z")["group_override"] is True
    assert PlacementRuleSet.from_settings({PLACEMENT_RULES_KEY: made.to_json()}, PlacementSettings()) == made


def test_the_settings_make_the_default_rule_as_long_as_nobody_changes_it() -> None:
    before, after = PlacementSettings(), PlacementSettings(max_replicas=5)
    assert find_replication_change_error(rule_set(), before, after) == ""
    changed = rule_set().with_change(
        lambda wanted: wanted.put(default_rule(PlacementSettings(location_labels=("zone",)))), now_s=0
    )
    assert "do not consistent with replication config" in find_replication_change_error(changed, before, after)
