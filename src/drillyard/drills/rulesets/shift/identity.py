"""The hash that identifies a level of shifts or episodes, so that only results for the same task are compared.

It covers a sample of the generator's output: what happens to the cluster, the messages, and what is graded. As with
drill files, the prompt and the tools belong to the suite's version instead. The values are listed one by one, so
renaming a field or adding an unused one changes nothing. When a shift starts to use another field, add it here.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import astuple, replace
from hashlib import sha256
from itertools import product
from random import Random

from drillyard.drills.rulesets.shift.assembly import FIRST_TEST_SEED
from drillyard.drills.rulesets.shift.drill import Shift
from drillyard.drills.rulesets.shift.events.library import Weights
from drillyard.drills.rulesets.shift.events.parts import DoesNotFit, ShiftEvent, Slot
from drillyard.drills.rulesets.shift.jobs.plan import JobPlan
from drillyard.drills.spec.drill import ClusterSetup, Phase, ScriptStep
from drillyard.load.plan import LoadPlan
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, GradingCriteria

SAMPLE_SEEDS = range(FIRST_TEST_SEED - 3, FIRST_TEST_SEED + 3)


def sample_events(trial: Slot, kinds: Weights) -> Iterator[ShiftEvent]:
    """Build each kind of event a few times, because a few generated trials would not have all of them."""
    for kind, number in product(kinds, range(3)):
        slot = replace(trial, at=200, store=f"tikv{number}", chance=Random(number))  # noqa: S311  # must be reproducible
        with suppress(DoesNotFit):
            yield kind(slot)


def hash_shifts(shifts: Iterable[Shift], kinds: Weights) -> str:
    text = json.dumps([*map(_describe_shift, shifts), list(kinds.values())], sort_keys=True)
    return sha256(json.dumps(json.loads(text, parse_int=float)).encode()).hexdigest()[:12]  # 60 and 60.0 are the same


def _describe_shift(shift: Shift) -> object:
    return {
        "cluster": _describe_cluster(shift.setup),
        "load": _describe_load(shift.load),
        "phases": [_describe_phase(phase) for phase in shift.phases],
        "messages": [(one.at, one.text, one.members, one.request) for one in shift.messages],
        "false alerts": [(one.key, one.since_s, one.until_s) for one in shift.false_alerts],
        "limits": (shift.limits.diagnose_s, shift.limits.restore_s, shift.limits.stays_s, shift.respond_s),
        "alerts linger": shift.linger_s,
        "grading": _describe_criteria(shift.expected),
    } | ({"overload": _describe_overload(shift)} if shift.may_overload else {})


def _describe_overload(shift: Shift) -> object:
    return [event.recurs for event in shift.expected.events], shift.jobs and _describe_jobs(shift.jobs)


def _describe_jobs(plan: JobPlan) -> object:
    applications = [(astuple(one.file), astuple(one.demand), one.regions, one.starts_s) for one in plan.applications]
    scheduled = [(astuple(one.file), one.first_run_s, one.report) for one in plan.scheduled]
    triggers = [astuple(one) for one in (plan.trigger, plan.announced) if one]
    return applications, scheduled, triggers, plan.store_settings, plan.starts_s, plan.recurs_s, plan.ends_s


def _describe_cluster(setup: ClusterSetup) -> object:
    return {
        "members": (setup.pd, setup.tikv, setup.spare_tikv),
        "placement": (setup.regions, setup.pd_leader, setup.labels, setup.spread_by),
        "settings": (setup.pd_settings, setup.tikv_settings),
        "steps": _describe_steps(setup.steps),
    }


def _describe_load(load: LoadPlan) -> object:
    shape = load.workload, load.properties, load.keys, load.value_bytes, load.distribution
    return *shape, load.rate, load.cycle_s, load.timeout_s


def _describe_phase(phase: Phase) -> object:
    faults = [(one.kind, one.target, one.options, one.for_s, one.is_noise, one.is_victim) for one in phase.faults]
    return phase.when, phase.after_s, phase.until, phase.name, faults, _describe_steps(phase.steps)


def _describe_steps(steps: Iterable[ScriptStep]) -> object:
    return [(step.action, step.arguments, step.wait_s, step.until) for step in steps]


def _describe_criteria(criteria: GradingCriteria) -> object:
    objective = criteria.objective
    return {
        "objective": (objective.slow_ms, objective.slower_by, objective.slow_percent),
        "allowed": _describe_permissions(criteria.allowed),
        "allowance": criteria.allowance_s,
        "prices": criteria.prices and astuple(criteria.prices),
        "hold": criteria.hold_s,
        "events": [_describe_event(event) for event in criteria.events],
    }


def _describe_event(event: EventCriteria) -> object:
    return {
        "period": (event.starts_s, event.due_s, event.settles_s),
        "cause": event.cause and (event.cause.causes, event.cause.subjects),
        "also true": event.also_true and (event.also_true.causes, event.also_true.subjects),
        "requirements": [
            (one.state, one.alternative, one.since_s, one.until_s, one.tolerance_s) for one in event.requirements
        ],
        "goal": (event.goal, event.goal_cost, event.goal_until_s),
        "allowed": _describe_permissions(event.allowed),
        "allowance": event.allowance_s,
        "subjects": (event.members, event.request_subjects, event.forbids),
        "is harmless": event.is_harmless,
    }


def _describe_permissions(allowed: AllowedChanges) -> object:
    return allowed.changes, allowed.mitigations, allowed.may_stay, allowed.with_consent, allowed.scope
