"""Generated shifts have the promised shape, and the two splits differ."""

from collections import Counter
from functools import cache
from itertools import combinations

import pytest

from drillyard.actions.table import action_named
from drillyard.drills import catalogue
from drillyard.drills.rulesets.shift import generator
from drillyard.drills.rulesets.shift.assembly import FIRST_TEST_SEED
from drillyard.drills.rulesets.shift.generator import LEVELS, generate_shift
from drillyard.drills.rulesets.shift.rules import CAUSES
from drillyard.drills.run import build_cluster_request
from drillyard.drills.trial.options import TrialOptions, apply_trial_options, build_session_terms
from drillyard.errors import Misuse
from drillyard.load.pacing import LoadPacer
from drillyard.runtimes.contract import UpRequest

pytestmark = pytest.mark.parametrize("level", LEVELS)
HASHES = {1: "af9773734568", 2: "83310a7d262d", 3: "cca403b1386d"}


@cache
def shifts(level, first_seed=0):
    return [generate_shift(level, first_seed + number) for number in range(30)]


def test_the_generator_is_unchanged(level):
    """If it has changed, raise the suite's version and run `python -m tools.shifts`."""
    assert (catalogue.VERSIONS["shifts"], catalogue.hash_of(f"shift-{level}")) == (5, HASHES[level])


def test_no_kind_of_event_and_no_complication_occurs_twice(level):
    for seed in range(30):
        _, events = generator.plan_shift(level, seed)
        used = Counter(name for event in events for name in (event.criteria.name, *event.complications))
        assert max(used.values()) == 1
        assert level > 1 or len(used) == len(events)


def test_every_shift_has_the_promised_shape(level):
    for shift in shifts(level):
        events, zones = shift.expected.events, Counter(labels["zone"] for labels in shift.setup.labels.values())
        assert len(zones) == 3
        assert set(zones.values()) <= {2, 3}
        assert shift.setup.regions >= 100
        assert 3 <= len(events) <= 15
        assert max(1800, *(event.ends_s for event in events)) <= shift.limits.restore_s <= 3600
        assert set(shift.truth.causes) <= set(CAUSES)
        for step in filter(lambda step: step.action, shift.scenario_steps):
            action_named(step.action).validate_arguments(step.arguments)


def test_the_load_rises_and_falls(level):
    load = shifts(level)[0].load
    pacer = LoadPacer(load.rate, 0, 0, 5, cycle_s=load.cycle_s)
    per_minute = Counter(int(pacer.scheduled_s(number) // 60) for number in range(10_000))
    rates = [per_minute[minute] / 60 for minute in range(30)]
    assert min(rates) < 0.75 * load.rate < 1.6 * load.rate < max(rates)


def test_only_the_test_split_has_the_held_out_pairs(level):
    pairs = [{kind.__name__.replace("_", "-") for kind in pair} for pair in generator.HELD_OUT_PAIRS]

    def has_pair(shift):
        return any(pair <= {event.name for event in shift.expected.events} for pair in pairs)

    assert not any(map(has_pair, shifts(level)))
    assert all(map(has_pair, shifts(level, FIRST_TEST_SEED)))
    assert catalogue.seed_in_suite(f"shift-{level}", 7) == 7


def test_an_operator_who_meets_the_deadlines_never_has_two_zones_down(level):
    for shift in shifts(level):
        outages = [
            (phase.after_s, phase.after_s + (fault.for_s or shift.respond_s), shift.setup.labels[fault.target]["zone"])
            for phase in shift.phases
            for fault in phase.faults
            if fault.kind in ("kill", "take-port", "host-down") and fault.target.startswith("tikv")
        ]
        for (_, back_at, zone), (down_at, _, other_zone) in combinations(outages, 2):
            assert zone == other_zone or back_at <= down_at


def test_the_task_states_the_deadline_and_reveals_nothing(level, tmp_path):
    [task] = {build_session_terms(shift, tmp_path).task for shift in shifts(level)}
    assert f"Within {LEVELS[level].respond_s // 60} minutes of an incident's start" in task


def test_real_stores_and_time_limits_are_refused(level, tmp_path):
    shift = shifts(level)[0]
    with pytest.raises(Misuse, match="needs emulated stores"):
        build_cluster_request(shift, UpRequest(runtime="local", tikv_binary=tmp_path))
    with pytest.raises(Misuse, match="sets its own time limit"):
        apply_trial_options(shift, None, TrialOptions(time_s=60))
