"""Test region label rules. The expected messages come from a real PD 8.1."""

from __future__ import annotations

from typing import Any

import pytest

from drillyard.emulator.placement.config_schema import SettingRefused
from drillyard.emulator.placement.region_labels import (
    LABEL_RULES_KEY,
    is_scheduling_denied,
    labels_for_region,
    load_label_rules,
    parse_label_rule,
    updated_rules_json,
)
from drillyard.wire import metapb

CONTENT = "[PD:region:ErrRegionRuleContent]invalid region rule content,"
LABEL = {"key": "schedule", "value": "deny"}
RULE = {"id": "a", "labels": [LABEL], "rule_type": "key-range", "data": [{"start_key": "61", "end_key": "63"}]}
NOW_S = 1_700_000_000


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"id": ""}, f"{CONTENT} empty rule id"),
        ({"labels": []}, f"{CONTENT} no region labels"),
        ({"labels": [{"key": "x"}]}, f"{CONTENT} empty region label value"),
        ({"rule_type": "x"}, f"{CONTENT} invalid rule type: x"),
        ({"data": None}, f"{CONTENT} invalid rule type: <nil>"),
        ({"data": []}, f"{CONTENT} no key ranges"),
        ({"data": [{"start_key": "63"}]}, f"{CONTENT} invalid endKey type: <nil>"),
        ({"data": [{"start_key": "zz", "end_key": ""}]}, "[PD:hex:ErrHexDecodingString]decode string zz error"),
        (
            {"labels": [LABEL | {"ttl": "zz"}]},
            f'{CONTENT} region label with invalid ttl info time: invalid duration "zz"',
        ),
    ],
)
def test_a_rule_is_checked(change: dict[str, Any], message: str) -> None:
    with pytest.raises(SettingRefused) as refused:
        parse_label_rule(RULE | change, NOW_S)
    assert str(refused.value) == message


def test_a_region_has_the_labels_of_the_ranges_that_it_lies_in() -> None:
    more = parse_label_rule(RULE | {"id": "b", "index": 3, "labels": [LABEL | {"value": "allow"}]}, NOW_S)
    kept = updated_rules_json({}, [parse_label_rule(RULE, NOW_S), more], ())
    rules = load_label_rules({LABEL_RULES_KEY: kept}, [0], NOW_S)
    assert list(rules) == ["keyspaces/0", "a", "b"]
    assert labels_for_region(rules, metapb.Region(start_key=b"a", end_key=b"b")) == {"schedule": "allow"}
    assert labels_for_region(rules, metapb.Region(start_key=b"a", end_key=b"d")) == {}
    kept = updated_rules_json({LABEL_RULES_KEY: kept}, (), ["b", "keyspaces/0"])
    assert list(load_label_rules({LABEL_RULES_KEY: kept}, [0], NOW_S)) == ["a"]


def test_a_label_keeps_schedulers_away_until_it_ends() -> None:
    region = metapb.Region(start_key=b"a", end_key=b"b")
    assert not is_scheduling_denied({}, region, NOW_S)
    settings = {
        LABEL_RULES_KEY: updated_rules_json(
            {}, [parse_label_rule(RULE | {"labels": [LABEL | {"ttl": "5m"}]}, NOW_S)], ()
        )
    }
    assert is_scheduling_denied(settings, region, NOW_S)
    assert not is_scheduling_denied(settings, region, NOW_S + 301)
