from dataclasses import replace

import pytest

from drillyard.health.causes.catalogue import CAUSES
from drillyard.health.causes.warning_rules import (
    NAMES,
    SurveyedStore,
    SurveyedTransaction,
    WarningRuleInput,
    find_warnings,
)

SETTINGS = {
    "schedule.replica-schedule-limit": 64,
    "schedule.max-merge-region-size": 20,
    "replication.max-replicas": 3,
    "replication.location-labels": "",
    "replication.isolation-level": "",
}
FULL = {"free": 0.2, "used": 0.5}


def survey(first=None, settings=None, zones="", **more):
    stores = [SurveyedStore(f"tikv{n}", leaders=4, labels={"zone": zones[n]} if zones else {}) for n in range(4)]
    stores[0] = replace(stores[0], **(first or {}))
    return WarningRuleInput(tuple(stores), SETTINGS | (settings or {}), **more)


def locked(*ttls_s):
    return survey(transactions=(SurveyedTransaction(40, ttls_s),))


ISOLATED = {"replication.location-labels": "zone", "replication.isolation-level": "zone"}
CASES = {  # warning name -> (survey that triggers it, similar survey that does not)
    "slow-disk": (survey({"slow_score": 80}), survey({"slow_score": 79})),
    "write-stall": (survey({"level0_files": 20}), survey({"level0_files": 4})),
    "repair-off": (
        survey(settings={"schedule.replica-schedule-limit": 0}, short_regions=2),
        survey(settings={"schedule.replica-schedule-limit": 0}),
    ),
    "no-store-fits": (
        survey({"is_up": False}, ISOLATED, "cbaa", short_regions=2),
        survey({"is_up": False}, ISOLATED, "abca", short_regions=2),
    ),
    "labels-ignored": (survey(zones="aabc"), survey(zones="abcd")),
    "leaders-evicted": (survey({"is_evicted": True}), survey({"is_evicted": True, "is_up": False})),
    "leader-weight": (survey({"leader_weight": 9, "leaders": 40}), survey({"leader_weight": 9})),
    "hot-region": (
        survey({"was_throttled": True}, written=((2, 90_000), *((n, 1000) for n in range(3, 9)))),
        survey(written=((2, 90_000), *((n, 1000) for n in range(3, 9)))),
    ),
    "merge-off": (
        survey(settings={"schedule.max-merge-region-size": 0}, small_regions=50),
        survey(small_regions=50),
    ),
    "safe-point-held": (
        survey(FULL, has_safe_point=True, holders={"feed": 7200, "backup": 5}),
        survey(FULL, has_safe_point=True, holders={"backup": 5}),
    ),
    "gc-off": (survey(FULL, has_safe_point=False), survey({"free": 0.1}, has_safe_point=False)),
    "long-transaction": (locked(20, 55, 20), locked(20, 35, 20)),
    "locks-left": (locked(600), locked(55)),
    "wrong-data-dir": (survey(refused={"tikv0": "data/tikv0"}), survey()),
    "data-lost": (survey(refused={"tikv0": ""}), survey()),
}


@pytest.mark.parametrize("name", NAMES)
def test_warning_fires_only_when_its_conditions_are_met(name):
    found, similar = CASES[name]
    assert [one.name for one in find_warnings(found)] == [name]
    assert find_warnings(similar) == ()
    assert name in CAUSES or name == "safe-point-held"


def test_missing_data_triggers_no_warning():
    assert find_warnings(WarningRuleInput()) == ()
    assert find_warnings(replace(survey(FULL), settings={})) == ()
