"""The doctor reports what holds PD back, and leaves out the switches that PD ignores."""

import json
import re
import shlex
from dataclasses import replace

import pytest

from drillyard.clients.pd_operators import RecentOperators
from drillyard.health.findings.finding import Severity
from drillyard.health.findings.rules import find_all
from drillyard.health.findings.survey import StoreRecord, TemporarySetting
from tests.support.surveys import BALANCERS, ISOLATED, found, leaving, survey, uneven

NO_RULES = {"replication.enable-placement-rules": "false"}
REPAIR, BALANCE = [("repair-off",)], [("balance-off",)]


def command_of(finding):
    return shlex.split(re.findall("`(.+?)`", finding.fix)[0])


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("replica-schedule-limit", 0, REPAIR),
        ("scheduler-max-waiting-operator", 0, REPAIR),
        ("leader-schedule-limit", 0, BALANCE),
        ("region-schedule-limit", 0, BALANCE),
        ("hot-region-schedule-limit", 0, BALANCE),
        ("max-snapshot-count", 0, []),
        ("max-pending-peer-count", 0, []),
    ],
)
def test_a_temporary_setting_counts_like_a_lasting_one(name, value, expected):
    setting = f"schedule.{name}"
    temporary = survey(config={setting: 4}, temporary_settings={setting: TemporarySetting(float(value), 3500)})
    assert found(survey(config={setting: value})) == found(temporary) == expected
    for finding in find_all(temporary):
        assert f"{setting} is 0 for another 58 min" in finding.measured
        _, path, body = (word.partition("=")[2] for word in command_of(finding)[3:6])
        assert (path, list(json.loads(body))) == ("/config?ttlSecond=0", [setting])
    assert found(survey(config={setting: value}, temporary_settings={setting: TemporarySetting(4.0)})) == []


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"schedule.halt-scheduling": "true"}, REPAIR),
        ({"schedule.patrol-region-interval": "1h0m0s"}, REPAIR),
        ({"schedule.patrol-region-interval": "100ms"}, []),
        ({f"schedule.store-limit.{n}.remove-peer": 0.1 for n in range(5)}, REPAIR),
        ({"schedule.tolerant-size-ratio": 10_000}, BALANCE),
        ({"schedule.tolerant-size-ratio": 20}, []),
        ({"label-property.reject-leader": [{"key": "zone", "value": "d"}]}, [("balance-off", "tikv3")]),
        ({"label-property.reject-leader": [{"key": "zone", "value": "gone"}]}, []),
    ],
)
def test_other_settings(config, expected):
    assert found(survey(config=config, zones="abcd")) == expected


@pytest.mark.parametrize(
    "switch",
    [
        "make-up-replica",
        "remove-down-replica",
        "replace-offline-replica",
        "remove-extra-replica",
        "location-replacement",
    ],
)
def test_placement_rules_override_the_switches_of_the_replica_checker(switch):
    off = {f"schedule.enable-{switch}": "false"}
    assert (found(survey(config=off)), found(survey(config=off | NO_RULES))) == ([], REPAIR)


@pytest.mark.parametrize(
    ("checker", "with_rules", "without"),
    [("rule", REPAIR, []), ("replica", [], REPAIR), ("learner", [], REPAIR), ("joint-state", REPAIR, REPAIR)],
)
def test_a_paused_checker_counts_only_if_pd_runs_it(checker, with_rules, without):
    assert found(survey(paused_checkers=(checker,))) == with_rules
    assert found(survey(paused_checkers=(checker,), config=NO_RULES)) == without


def test_schedulers_and_region_labels_that_override_balancing():
    assert found(survey(schedulers=BALANCERS)) == []
    assert found(survey(schedulers=BALANCERS | {"grant-leader-scheduler": False})) == BALANCE
    (finding,) = find_all(survey(denying_label_rules=("import/7",)))
    assert "path=/config/region-label/rule/import%2F7" in command_of(finding)


def test_stopped_repairs_are_critical_once_replicas_are_missing():
    off = {"schedule.replica-schedule-limit": 0}
    severities = [find_all(survey(config=off, short_regions=count))[0].severity for count in (0, 5)]
    assert severities == [Severity.WARNING, Severity.CRITICAL]


def with_full_store(surveyed):
    pd, first, *others = surveyed.members
    return replace(surveyed, members=(pd, replace(first, store=replace(first.store, is_low_on_space=True)), *others))


@pytest.mark.parametrize(
    ("surveyed", "reason"),
    [
        (leaving(config={"schedule.replica-schedule-limit": 0}), "schedule.replica-schedule-limit is 0"),
        (leaving(paused_checkers=("rule",)), "the rule checker is paused"),
        (leaving(config={"replication.max-replicas": 4}), "only 3 others are up"),
        (with_full_store(leaving()), "too little space on tikv0"),
        (leaving(temporary_settings={"remove-peer-4": TemporarySetting(0.1)}), "only 0.1 replicas a minute"),
        (leaving(config=ISOLATED, zones="aabc"), "the live stores cover 2"),
        (leaving(), "no setting, limit or full store explains it"),
    ],
)
def test_a_stalled_removal_says_why(surveyed, reason):
    first = find_all(surveyed)[0]
    assert (first.cause, first.severity) == ("store-offline", Severity.CRITICAL)
    assert "24 replicas left, but PD is not moving any" in first.measured
    assert reason in first.measured


MOVE = "replace-rule-offline-peer {mv peer: store [4] to [9]} (steps:[0:{remove peer on store 4}], timeout:[17m0s])"


@pytest.mark.parametrize(
    ("running", "ended", "is_emptying"),
    [
        ([], [], False),
        ([MOVE], [], True),
        ([], [f"{MOVE} finished (finishAt:now)", f"{MOVE} timeout (finishAt:now)"], True),
        ([MOVE], [f"{MOVE} timeout (finishAt:now)"], False),
        ([MOVE.replace("store 4", "store 41")], [], False),
    ],
)
def test_only_moves_that_can_succeed_are_progress(running, ended, is_emptying):
    assert RecentOperators(tuple(running), tuple(ended)).is_emptying(4) == is_emptying


def test_stores_that_are_uneven_by_design_give_no_finding():
    def by(labels):
        return {"settings": {"replication.location-labels": labels}}

    assert found(uneven()) == [("stores-uneven",)]
    assert found(uneven(scores=(100, 100, 100, 100))) == []  # a smaller disk, or a lower weight
    assert found(uneven(uptime_s=60)) == []
    assert found(uneven(counts=(20, 20, 20, 5))) == []
    zones = [{"zone": zone, "host": f"h{n}"} for n, zone in enumerate("aabc")]
    assert found(uneven(zones, (150, 150, 300, 300), is_tidb=True, **by("zone,host"))) == []
    (finding,) = find_all(uneven(zones, (150, 150, 300, 300), **by("zone,host")))
    assert ("leaders" in finding.measured, "replicas" in finding.measured) == (True, False)
    assert found(uneven(balancing=("region",))) == [("stores-uneven",)]
    assert found(uneven(zones, (250, 50, 300, 300), **by("zone,host"))) == [("stores-uneven",)]
    assert found(uneven([{"host": host} for host in "aabc"], (150, 150, 300, 300), is_tidb=True, **by("host"))) == []
    assert found(uneven(settings={"schedule.leader-schedule-limit": 0})) == BALANCE


def test_only_the_throttled_limit_of_the_throttled_store_is_raised():
    (finding,) = find_all(survey(config={"schedule.store-limit.4.add-peer": 0.01}))
    assert (finding.subjects, command_of(finding)[3:]) == (("tikv3",), ["rate=15", "kind=add-peer", "member=tikv3"])


@pytest.mark.parametrize(
    ("rule", "labels", "is_stuck"),
    [
        ({"isolation_level": "zone"}, {"zone": "a"}, True),
        ({"isolation_level": "zone"}, {"zone": "c"}, False),
        ({"label_constraints": [{"key": "zone", "op": "in", "values": ["a"]}]}, {"zone": "b"}, True),
        ({"label_constraints": [{"key": "zone", "op": "notIn", "values": ["b"]}]}, {"zone": "c"}, False),
        ({"count": 4}, {"specialUse": "reserved"}, True),
        ({"count": 4}, {"$dedicated": "yes"}, True),
        ({"count": 4, "role": "learner"}, {"$dedicated": "yes"}, False),
    ],
)
def test_labels_that_leave_a_replica_no_store(rule, labels, is_stuck):
    rules = ({"id": "own", "count": 3, "location_labels": ["zone"]} | rule,)
    surveyed = survey({"labels": labels}, zones="aabc", placement_rules=rules, short_regions=5)
    assert found(surveyed) == [("no-store-fits",)] * is_stuck


def test_a_recovery_and_a_ban_on_splits_are_named():
    assert found(survey(is_recovering=True)) == REPAIR
    banned = {"schedule.enable-tikv-split-region": TemporarySetting("false", 60)}
    (finding,) = find_all(survey(region_sizes_mib={7: 3000}, temporary_settings=banned))
    assert "path=/config?ttlSecond=0" in command_of(finding)


def test_a_stalled_tiflash_removal_names_the_likely_reason():
    tiflash = {"tiflash-9": StoreRecord(9, "Offline", replicas=500)}
    (finding,) = find_all(survey(tiflash=tiflash, stalled_store_ids=(9,)))
    assert ("not moving" in finding.measured, "TIFLASH REPLICA" in finding.fix) == (True, True)
