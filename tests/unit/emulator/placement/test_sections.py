"""Test PD's responses to configuration changes. The expected values come from a real PD 8.1."""

from __future__ import annotations

import json
from typing import Any

import pytest

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config import (
    CurrentSettings,
    PdOptions,
    render_config,
    render_section,
    stores_rejecting_leaders,
)
from drillyard.emulator.placement.config_schema import CONFIG_FIELDS, SettingRefused, find_section_error
from drillyard.emulator.placement.settings import SETTING_PARSERS
from drillyard.wire import metapb

SECOND_NS = 10**9
FIELD = "into Go struct field"
UNQUOTED = "json: invalid use of ,string struct tag, trying to unmarshal unquoted value into bool"


def settings(kept: dict[str, str] | None = None, temporary=dict, **options: Any) -> CurrentSettings:
    return CurrentSettings(PdOptions("pd0", "", "", "", "", "", "", **options), lambda: kept or {}, temporary)


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("schedule.max-snapshot-count", 1000.0, 1000),
        ("schedule.enable-witness", "true", "true"),
        ("schedule.max-store-down-time", "90m", "1h30m0s"),
        ("schedule.high-space-ratio", 0.6, 0.6),
        ("replication.location-labels", "zone,host", "zone,host"),
        ("keyspace.wait-region-split", False, False),
        ("replication-mode.dr-auto-sync.wait-store-timeout", "60s", "1m0s"),
    ],
)
def test_a_value_is_kept_as_it_is_shown(name: str, value: Any, shown: Any) -> None:
    assert CONFIG_FIELDS[name].parse(value) == shown
    if name in SETTING_PARSERS:
        SETTING_PARSERS[name](shown)


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        (
            "schedule.max-snapshot-count",
            "x",
            f"json: cannot unmarshal string {FIELD} ScheduleConfig.max-snapshot-count of type uint64",
        ),
        (
            "schedule.max-snapshot-count",
            -1,
            f"json: cannot unmarshal number -1 {FIELD} ScheduleConfig.max-snapshot-count of type uint64",
        ),
        (
            "schedule.leader-schedule-policy",
            1,
            f"json: cannot unmarshal number {FIELD} ScheduleConfig.leader-schedule-policy of type string",
        ),
        ("schedule.enable-one-way-merge", True, UNQUOTED),
        ("schedule.max-store-down-time", 5, "invalid syntax"),
        ("schedule.max-store-down-time", "soon", 'time: invalid duration "soon"'),
        ("schedule.max-store-down-time", "1d", 'time: unknown unit "d" in duration "1d"'),
        ("schedule.max-store-down-time", "10", 'time: missing unit in duration "10"'),
        ("replication.location-labels", ["zone"], "invalid syntax"),
    ],
)
def test_a_value_of_another_type_is_refused(name: str, value: Any, message: str) -> None:
    with pytest.raises(SettingRefused) as refused:
        CONFIG_FIELDS[name].parse(value)
    assert str(refused.value) == message


@pytest.mark.parametrize(
    ("name", "change", "message"),
    [
        ("schedule", {"high-space-ratio": 0.9}, "low-space-ratio should be larger than high-space-ratio"),
        ("schedule", {"leader-schedule-policy": "x"}, "leader-schedule-policy x is invalid"),
        ("schedule", {"disable-raft-learner": "true"}, "disable-raft-learner has already been deprecated"),
        ("schedule", {"halt-scheduling": "true"}, ""),
        ("replication", {"isolation-level": "rack"}, "isolation-level must be one of location-labels or empty"),
        ("replication", {"max-replicas": 0}, "[PD:placement:ErrRuleContent]invalid rule content, invalid count 0"),
        ("replication", {"max-replicas": 9}, ""),
        ("pd-server", {"key-type": "x"}, "key-type x is invalid"),
        ("pd-server", {"dashboard-address": "http://a"}, "http://a is not the client url of any member"),
        (
            "keyspace",
            {"check-region-split-interval": "1h"},
            "[keyspace] check-region-split-interval should between 1ms and 100ms",
        ),
        ("replication-mode", {"replication-mode": "x"}, "invalid replication mode: x"),
    ],
)
def test_inconsistent_settings_are_rejected(name: str, change: dict[str, Any], message: str) -> None:
    now = render_section(name, settings(), ClusterState())
    assert find_section_error(name, now) == ""
    assert find_section_error(name, now | change) == message


def test_a_setting_without_effect_is_shown_as_it_was_set() -> None:
    cluster = ClusterState()
    cluster.settings = {"schedule.enable-witness": '"true"', "replication-mode.dr-auto-sync.label-key": '"zone"'}
    file = {"schedule.enable-witness": "false", "pd-server.flow-round-by-digit": 5, "quota-backend-bytes": "4GiB"}
    file |= {"labels.zone": "z1", "enable-prevote": False, "schedule.schedulers": [{"type": "evict-leader"}]}
    shown = render_config(settings(cluster.settings, shown=file), cluster)
    assert shown["schedule"]["enable-witness"] == "true"
    assert shown["pd-server"]["flow-round-by-digit"] == 5
    assert shown["replication-mode"]["dr-auto-sync"]["label-key"] == "zone"
    assert shown["quota-backend-bytes"] == "4GiB"
    assert (shown["labels"], shown["PreVote"]) == ({"zone": "z1"}, False)
    assert "schedulers" not in shown["schedule"]
    assert "halt-scheduling" not in shown["schedule"]


def test_keys_of_a_merged_region_follow_its_size() -> None:
    shown = render_section("schedule", settings({"schedule.max-merge-region-size": "50"}), ClusterState())
    assert (shown["max-merge-region-size"], shown["max-merge-region-keys"]) == (50, 500_000)


def test_a_temporary_setting_ends() -> None:
    temporary = {"schedule.leader-schedule-limit": "0", "schedule.region-schedule-limit": "x", "add-peer-1": "5"}
    now = settings({"schedule.leader-schedule-limit": "8"}, lambda: temporary)
    assert (now.placement_settings().leader_schedule_limit, now.placement_settings().region_schedule_limit) == (0, 2048)
    assert now.is_temporary("schedule.leader-schedule-limit")
    assert render_section("schedule", now, ClusterState())["leader-schedule-limit"] == 8
    temporary.clear()
    assert now.placement_settings().leader_schedule_limit == 8
    assert not now.is_temporary("schedule.leader-schedule-limit")


def test_a_label_can_keep_leaders_away() -> None:
    cluster = ClusterState()
    for store_id, zone in ((1, "a"), (2, "b")):
        label = metapb.StoreLabel(key="zone", value=zone)
        cluster.stores[store_id] = metapb.Store(id=store_id, labels=[label])
    assert stores_rejecting_leaders(cluster) == frozenset()
    cluster.settings["label-property"] = json.dumps({"reject-leader": [{"key": "zone", "value": "b"}]})
    assert stores_rejecting_leaders(cluster) == {2}
