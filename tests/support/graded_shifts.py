"""Builds short tapes of single events, for tests of how shifts are graded."""

from dataclasses import replace
from random import Random

from drillyard.drills.grading import grade
from drillyard.drills.rulesets.incident.combining import merge_permissions
from drillyard.drills.rulesets.shift.clusters import draw_cluster
from drillyard.drills.rulesets.shift.events import outages
from drillyard.drills.rulesets.shift.events.parts import Slot
from drillyard.model.drill_expectations import GradingCriteria, GradingMode
from drillyard.model.tape import (
    POSTED,
    ActionEvent,
    AlertEvent,
    DiagnosisEvent,
    EndEvent,
    GroundTruth,
    StateEvent,
    TimeLimits,
    TrialEvent,
)

ZONES = {f"tikv{number}": f"zone-{'abc'[number % 3]}" for number in range(6)}
CLUSTER = replace(
    draw_cluster(Random(1), stores=6, regions=100, min_stores_per_zone=2), zones=ZONES, pd_leader="pd0", memory_gib=4
)
EVICTED = "scheduler.evict-leader-scheduler.{}"
HEALTHY = {"member.{}": "running", "store.{}.state": "Up", "leaders.{}": "17", "store.{}.leader-weight": "1"}


def event_of(kind, store="tikv0", *, at=200, seed=1, cluster=CLUSTER, **facts):
    return kind(Slot(at, store, cluster, 1800, 300, Random(seed), **facts)).criteria


def tape_of(events, *happened, grading=GradingMode.FULL, end=None, prices=None, hold_s=0.0):
    allowed, allowance_s = merge_permissions(one.allowed for one in events), sum(one.allowance_s for one in events)
    expected = GradingCriteria(
        allowed=allowed, allowance_s=allowance_s, events=tuple(events), grading=grading, prices=prices, hold_s=hold_s
    )
    tape = (
        TrialEvent(truth=GroundTruth((), ()), limits=TimeLimits(1800, 1800, 0), expected=expected),
        StateEvent(now={key.format(store): value for key, value in HEALTHY.items() for store in ZONES}),
        AlertEvent(at=60, event=POSTED, key="message/1"),
        *happened,
        end or EndEvent(at=1800),
    )
    return sorted(tape, key=lambda one: one.at)


def graded(events, *happened, **options):
    return grade(tape_of(events, *happened, **options))


def change(at, key, was, now, by_drill=False):
    return StateEvent(at=at, now={key: now}, was={key: was}, by_drill=by_drill)


def act(at, name, member, **more):
    takes_away = (member,) if name == "restart" else ()
    return ActionEvent(
        at=at, name=name, arguments={"member": member, **more}, changes=True, outcome="done", takes_away=takes_away
    )


def diagnosis(at, cause, member="tikv0"):
    return DiagnosisEvent(at=at, cause=cause, members=(member,))


def kill(back_at=240):
    return change(200, "member.tikv0", "running", "exited", True), change(back_at, "member.tikv0", "exited", "running")


def eviction(store, since, until):
    yield from (act(since, "evict-leaders", store), change(since + 1, EVICTED.format(store), "absent", "on"))
    yield change(since + 2, f"leaders.{store}", "17", "0")
    if until:
        yield from (
            change(until, EVICTED.format(store), "on", "absent"),
            change(until + 5, f"leaders.{store}", "0", "9"),
        )


KILLED = event_of(outages.store_killed)
REPAIRED = (*kill(), diagnosis(230, "killed"))
