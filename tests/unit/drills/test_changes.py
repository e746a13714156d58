"""Tests for classifying the changes that an action or a raw PD request makes."""

from string import Formatter

import pytest

from drillyard.actions import effects
from drillyard.actions.table import actions
from drillyard.drills.grading.changes import classify_action
from drillyard.drills.grading.states import StateHistory
from drillyard.model.tape import HealthEvent, StateEvent

FIRST = {"pd-id.pd1": "4711", "store.tikv1.id": "7", "config.replication.max-replicas": "3"}


@pytest.mark.parametrize(
    ("method", "path", "body", "changes"),
    [
        ("DELETE", "/store/7", None, ["remove tikv1"]),
        ("DELETE", "/store/<tikv1>?force=true", None, ["remove tikv1"]),
        ("DELETE", "/%73tore/<tikv2>", None, ["remove tikv2"]),
        ("POST", "/store/<tikv1>/state?state=Up", None, []),
        ("POST", "/schedulers", '{"name": "evict-leader-scheduler", "store_id": "<tikv1>"}', ["evict tikv1"]),
        ("POST", "/config", '{"max-replicas": 1}', ["lower-redundancy"]),
        ("POST", "/config", '{"enable-make-up-replica": "false"}', ["lower-redundancy"]),
        ("POST", "/admin/unsafe/remove-failed-stores", '{"stores": ["<tikv1>"]}', ["unsafe-recovery"]),
        ("DELETE", "/gc/safepoint/feed", None, ["delete-safe-point feed"]),
        ("POST", "/operators", '{"name": "split-region", "region_id": 2}', ["split"]),
        ("POST", "/operators", '{"name": "remove-peer", "region_id": 2, "store_id": 7}', ["remove-replica tikv1"]),
        ("POST", "/store/7/weight", '{"leader": 0.0001, "region": 1}', ["evict tikv1"]),
        ("DELETE", "/members/id/4711", None, ["remove pd1"]),
        ("POST", "/store/7/label", "no JSON", []),
    ],
)
def test_raw_pd_request_is_classified_like_its_action(method, path, body, changes):
    assert classify_action("pd-send", {"method": method, "path": path, "body": body}, (), FIRST) == changes


@pytest.mark.parametrize(("pattern", "changes"), [("logs/*", []), ("data/*.sst", ["delete-data tikv1"])])
def test_only_data_files_count(pattern, changes):
    assert classify_action("delete-files", {"member": "tikv1", "pattern": pattern}, (), FIRST) == changes


def test_brief_violation_breaches_an_always_condition():
    values = {0: "Down", 5: "Up", 20: "Down", 21: "Up"}
    states = StateHistory(
        [
            *(StateEvent(at=at, now={"status.a": value}) for at, value in values.items()),
            HealthEvent(at=30, is_ready=True),
        ]
    )
    assert states.first_breach({"status.a": "not Down"}, since=5) == (20, "status.a", "Down")
    assert states.first_breach({"status.a": "not Down"}, since=21) is None
    assert states.last["ready"] == "yes"


@pytest.mark.parametrize(
    ("setting", "value", "changes"),
    [
        ("schedule.replica-schedule-limit", "0e0", ["lower-redundancy"]),
        ("isolation-level", "", ["lower-redundancy"]),
        ("location-labels", "", []),  # unchanged
    ],
)
def test_a_setting_lowers_the_redundancy_only_if_it_was_stronger(setting, value, changes):
    first = {"config.replication.location-labels": "", "config.replication.isolation-level": "zone"}
    assert classify_action("set", {"setting": setting, "value": value}, (), first) == changes


@pytest.mark.parametrize(("ttl_s", "changes"), [(600, ["lower-redundancy"]), (0, [])])
def test_cancelling_temporary_setting_is_harmless(ttl_s, changes):
    sent = {"method": "POST", "path": f"/config?ttlSecond={ttl_s}", "body": '{"schedule.replica-schedule-limit": 0}'}
    assert classify_action("pd-send", sent, (), {}) == changes


@pytest.mark.parametrize("action", actions().values(), ids=actions())
def test_every_action_declares_what_it_changes(action):
    assert bool(action.effects) == action.changes, "pass either `effects` or `changes=False` to @action"
    templates = [one for one in action.effects if isinstance(one, str)]
    used = {name for template in templates for _, name, _, _ in Formatter().parse(template) if name}
    assert used <= {parameter.name for parameter in action.parameters}
    resolved = effects.resolve_effects(action.effects, effects.ActionCall({}, ["tikv1"], {}))
    assert {effect.split()[0] for effect in resolved} <= {v for k, v in vars(effects).items() if k.isupper()}
