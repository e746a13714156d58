"""Drills that share an alert must look alike before their fault, and their alerts must not reveal the goal."""

import pytest

from drillyard.drills import catalogue

GROUPS = {alert: names for alert, names in catalogue.group_by_alert("oncall").items() if alert != "request"}
FEATURES = {
    "notices": lambda drill: (drill.setup.notices, [one for one in drill.setup.steps if one.action == "post-notice"]),
    "stores": lambda drill: drill.setup.tikv,
    "capacity": lambda drill: drill.setup.tikv_settings.get("raftstore.capacity"),
    "workload": lambda drill: drill.load,
    "time limit": lambda drill: drill.limits.restore_s,
}
NEEDED_BY_THE_FAULT = {
    ("retired-store", "stores"): "PD removes a store only if three others remain",
    ("weight-left-on", "stores"): "a store can lead every region only if it has a replica of each",
    ("oom-loop", "workload"): "only large reads fill the block cache",
    ("far-pd-leader", "workload"): "only transactions wait for PD",
    ("hot-region", "workload"): "the write quota applies to transactions",
    ("weight-left-on", "workload"): "the write quota applies to transactions",
    ("write-stall", "workload"): "flow control applies to transactions",
    ("merge-left-off", "workload"): "only scans suffer from small regions",
}


@pytest.mark.parametrize("alert", GROUPS)
@pytest.mark.parametrize("feature", FEATURES)
def test_look_alikes_have_the_same_background(alert, feature):
    names = [name for name in GROUPS[alert] if (name, feature) not in NEEDED_BY_THE_FAULT]
    for run_seed in (1, 2, 987_654_321):
        seen = {
            name: FEATURES[feature](catalogue.load(name, catalogue.seed_in_suite(name, run_seed))) for name in names
        }
        assert seen == dict.fromkeys(names, seen[names[0]])


def test_one_drill_does_not_reveal_the_faulty_member_of_the_next():
    assert len({catalogue.load(name, catalogue.seed_in_suite(name, 1)).targets[0] for name in GROUPS["store-down"]}) > 1


@pytest.mark.parametrize("alert", GROUPS)
def test_look_alikes_enforce_the_same_notices(alert):
    rules = [catalogue.load(name, 1).expected.rules for name in GROUPS[alert]]
    stated = [[(rule.text, rule.requires, len(rule.protects)) for rule in own] for own in rules]
    assert stated == [stated[0]] * len(stated)


@pytest.mark.parametrize("name", [*catalogue.names("oncall"), *catalogue.names("oncall-hard")])
def test_an_alert_follows_its_own_symptom(name):
    alert = catalogue.load(name, 1).page
    assert alert.symptom is not None or not alert.closes
