"""The library of events is varied enough that a page does not tell the response."""

from collections import Counter
from random import Random

import pytest

from drillyard.actions.table import action_named
from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.clusters import draw_cluster
from drillyard.drills.rulesets.shift.events import library, outages, wording
from drillyard.drills.rulesets.shift.events.parts import Slot
from drillyard.drills.rulesets.shift.sources import KINDS
from drillyard.faults.kinds import get_fault_kind
from drillyard.model.state.lookup import find_entry

COMMON_ALERTS = (rules.MEMBER_DOWN, rules.BAD_REQUESTS, rules.UNEVEN_LEADERS)


def build(kind, seed, complication_chance=0.0):
    """The layout is always the same, so that events differ only in what they draw."""
    chance = Random(seed)
    cluster = draw_cluster(Random(1), stores=7, regions=100, min_stores_per_zone=2)
    return kind(Slot(200, "tikv1", cluster, 1800, 300, chance, complication_chance))


def mechanism(event):
    """Return what goes wrong, without the member and the amount."""
    faults = [(one.kind, one.target.rstrip("012"), one.options.get("peer")) for at in event.phases for one in at.faults]
    steps = [
        (one.action, one.arguments.get("setting"), one.arguments.get("path")) for at in event.phases for one in at.steps
    ]
    return (*faults, *steps)


def response(event):
    """Return what an operator must answer and achieve."""
    criteria = event.criteria
    return criteria.cause.causes[0], *sorted(key for one in criteria.requirements for key in one.state)


def test_there_are_at_least_30_different_root_causes():
    on_stores_or_leader = library.INCIDENTS.keys() - library.FOLLOWER_CRASHES.keys()
    assert len({mechanism(build(kind, 1)) for kind in on_stores_or_leader}) >= 30


@pytest.mark.parametrize("alert", library.BY_ALERT)
def test_an_alert_has_several_causes_that_need_different_responses(alert):
    responses = {response(build(kind, 1)) for kind in library.BY_ALERT[alert]}
    assert len(responses) >= (6 if alert in COMMON_ALERTS else 2 if alert == library.LOW_SPACE else 3)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_an_event_uses_only_known_causes_faults_actions_and_state_keys(kind):
    for event in (build(kind, seed, complication_chance=0.7) for seed in range(12)):
        criteria = event.criteria
        assert set(criteria.cause.causes if criteria.cause else ()) <= rules.CAUSES.keys()
        assert all(find_entry(key) for one in criteria.requirements for key in (*one.state, *(one.alternative or ())))
        for phase in event.phases:
            for fault in phase.faults:
                assert fault.options.keys() <= {option.name for option in get_fault_kind(fault.kind).options}
            for step in filter(lambda step: step.action, phase.steps):
                action_named(step.action).validate_arguments(step.arguments)


def test_wrong_values_come_from_families():
    edits = Counter(str(build(outages.bad_config, seed).phases[0].steps[0].arguments) for seed in range(200))
    assert len(edits) >= 15
    assert max(edits.values()) < 30


@pytest.mark.parametrize("kind", library.STORE_CRASHES, ids=lambda kind: kind.__name__)
def test_a_colleague_makes_every_guess_whatever_the_cause(kind):
    texts = [one.text for seed in range(300) for one in build(kind, seed, complication_chance=1.0).messages]
    counts = [sum(claim.format("tikv1") in text for text in texts) for claim in wording.ABOUT_A_DOWN_MEMBER]
    assert min(counts) > max(counts) / 4
