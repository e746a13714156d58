"""Incidents in which a change to PD's scheduling gives a healthy store no leaders, or far too many."""

from __future__ import annotations

import json

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    LEADER_LIMIT,
    LEADER_TRANSFERS,
    WRONG_PD_SETTING,
    Claim,
    ShiftEvent,
    Slot,
    end_eviction,
    event_kind,
    phase,
    step,
)
from drillyard.drills.rulesets.shift.rules import BAD_SCHEDULING
from drillyard.drills.spec.drill import ScriptStep
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, TrueCause
from drillyard.model.state import keys

BALANCER = "balance-leader-scheduler"
REJECT_LEADER = "reject-leader"
_LABEL_PROPERTY = keys.PD_CONFIG.of(f"label-property.{REJECT_LEADER}")


def _post(path: str, **body: object) -> ScriptStep:
    return step("pd-send", method="POST", path=path, body=json.dumps(body))


def _skewed(slot: Slot, title: str, restored: dict[str, str], repair: str, *steps: ScriptStep) -> ShiftEvent:
    store = slot.store
    criteria = EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause((BAD_SCHEDULING, "bad-config"), (store,)),
        also_true=WRONG_PD_SETTING,
        goal=restored,
        requirements=(slot.by_deadline(slot.due_s, "The change to PD's scheduling was not undone", restored),),
        allowed=AllowedChanges(may_stay=tuple(restored)),
        allowance_s=slot.allowance_s(130),
        explanation=f"`GET /stores` shows the skew, and {store} is healthy. {repair}",
    )
    claims = (*slot.claim_store(criteria.ends_s), Claim(LEADER_TRANSFERS, slot.at, slot.due_s))
    return ShiftEvent(criteria, claims, (phase(slot.at, *steps),), wording.guess(slot, wording.ABOUT_LEADERS))


@event_kind("stray-eviction")
def stray_eviction(slot: Slot) -> ShiftEvent:
    store, repair = slot.store, "`GET /schedulers` shows an eviction that you did not add. Remove it."
    title, restored = f"A script evicts the leaders from {store}", {keys.LEADER_EVICTION.of(store): ABSENT}
    return _skewed(slot, title, restored, repair, step("evict-leaders", member=store))


@event_kind("leaders-granted")
def leaders_granted(slot: Slot) -> ShiftEvent:
    store, repair = slot.store, "`GET /schedulers` shows a grant-leader-scheduler. Remove it."
    grant = _post("/schedulers", name="grant-leader-scheduler", store_id=f"<{store}>")
    return _skewed(slot, f"A test pins leaders to {store}", {keys.LEADER_GRANT.of(store): ABSENT}, repair, grant)


@event_kind("leader-weight")
def leader_weight(slot: Slot) -> ShiftEvent:
    store, weight = slot.store, slot.chance.choice((0, 0.01, 30, 50, 100))
    title, restored = f"{store}'s leader weight is set to {weight}", {keys.LEADER_WEIGHT.of(store): "1 or 1.0"}
    change = _post(f"/store/<{store}>/weight", leader=weight, region=1)
    return _skewed(slot, title, restored, "It also shows the weight. Set that back to 1.", change)


@event_kind("leaders-rejected")
def leaders_rejected(slot: Slot) -> ShiftEvent:
    store = slot.store
    label = {"label-key": "machine", "label-value": slot.cluster.machines[store]}
    change = _post("/config/label-property", type=REJECT_LEADER, action="set", **label)
    repair = "`GET /config/label-property` shows that its machine rejects leaders. Delete that property."
    title, restored = f"A label property keeps leaders off {store}", {_LABEL_PROPERTY: f"{ABSENT} or [] or null"}
    return _skewed(slot, title, restored, repair, change, *_empty(store), end_eviction(store))


@event_kind("balancing-off")
def balancing_off(slot: Slot) -> ShiftEvent:
    store, is_on = slot.store, {keys.SCHEDULER.of(BALANCER): "on"}
    restored, change, repair = slot.chance.choice(
        (
            (is_on, step("remove-scheduler", scheduler=BALANCER), f"`GET /schedulers` lacks {BALANCER}. Add it."),
            (
                is_on,
                _post(f"/schedulers/{BALANCER}", delay=86_400),
                f"`GET /schedulers?status=paused` lists {BALANCER}. Resume it with a `delay` of 0.",
            ),
            (
                {LEADER_LIMIT: ">= 1"},
                step("set", setting="schedule.leader-schedule-limit", value=0),
                "`GET /config` shows that `leader-schedule-limit` is 0. Set it back to 4.",
            ),
        )
    )
    title = f"After work on {store}, leader balancing is left off"
    return _skewed(slot, title, restored, repair, *_empty(store), change, end_eviction(store))


def _empty(store: str) -> tuple[ScriptStep, ScriptStep]:
    """Move the store's leaders away. The eviction remains."""
    return step("evict-leaders", member=store), ScriptStep(wait_s=6)
