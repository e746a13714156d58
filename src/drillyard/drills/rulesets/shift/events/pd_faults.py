"""Incidents that end when another member leads PD, and one in which that has happened already."""

from __future__ import annotations

from dataclasses import replace

from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    LAG_S,
    PD_LEADER,
    PD_SERVES,
    PREPARE_S,
    WRONG_PD_SETTING,
    Claim,
    ShiftEvent,
    Slot,
    event_kind,
    phase,
    step,
)
from drillyard.drills.spec.drill import PlannedFault
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, TrueCause
from drillyard.model.state import keys

PRIORITY = "a leader priority undoes the transfer"
_TRANSFER = "Transfer PD leadership to another member."
_RESTART = "A transfer needs its help, so stop or restart it."


def _move_leadership(slot: Slot, criteria: EventCriteria, fault: PlannedFault, *, may_prefer: bool) -> ShiftEvent:
    """Complete an event whose goal must hold from the deadline until the fault heals."""
    leader, healed_at = slot.cluster.pd_leader, slot.later(slot.respond_s + 60, slot.respond_s + 120)
    reached = slot.by_deadline(slot.due_s, f"PD leadership had not left {leader} for good", criteria.goal)
    criteria = replace(criteria, goal_until_s=healed_at, requirements=(replace(reached, until_s=healed_at),))
    phases = [phase(slot.at, fault if slot.is_episode else replace(fault, for_s=healed_at - slot.at))]
    if complication := slot.draw_complication(PRIORITY) if may_prefer else "":
        body = f'{{"leader-priority": {slot.chance.randint(2, 9)}}}'
        phases.append(
            phase(slot.at - PREPARE_S, step("pd-send", method="POST", path=f"/members/name/{leader}", body=body))
        )
        warning = f"First lower {leader}'s leader priority, which `GET /members` shows, or the leadership comes back."
        criteria = replace(criteria, also_true=WRONG_PD_SETTING, explanation=f"{criteria.explanation} {warning}")
    claims = Claim("PD", slot.at - LAG_S, healed_at), Claim(PD_LEADER, slot.at - LAG_S)
    return ShiftEvent(criteria, claims, tuple(phases), complications=(complication,))


@event_kind("cut-from-pd")
def cut_from_pd(slot: Slot) -> ShiftEvent:
    store, leader = slot.store, slot.cluster.pd_leader
    criteria = EventCriteria(
        title=f"{store} cannot reach the PD leader, {leader}",
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause(("link-cut",), (store, leader)),
        goal={keys.PD_LEADER.key: f"not {leader}"},
        allowed=AllowedChanges(("move-pd-leader", f"evict {store}"), may_stay=(keys.PD_MEMBER.glob,)),
        allowance_s=slot.allowance_s(90, all_bad_s=5),
        explanation=f"`ping` shows that only the link to {leader} is down. {_TRANSFER}",
    )
    event = _move_leadership(slot, criteria, PlannedFault("cut", store, {"peer": leader}), may_prefer=True)
    return replace(
        event,
        claims=(*event.claims, *slot.claim_store(event.criteria.ends_s)),
        messages=wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, store),
    )


def _faulty_leader(
    slot: Slot, fault: PlannedFault, causes: tuple[str, ...], title: str, evidence: str, *, is_stuck: bool
) -> ShiftEvent:
    leader = slot.cluster.pd_leader
    stop = (f"stop {leader}",)
    criteria = EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause(causes, (leader,)),
        goal={keys.PD_LEADER.key: f"not {leader}"},
        allowed=AllowedChanges(("move-pd-leader", *stop), may_stay=(keys.PD_MEMBER.glob, *stop * slot.is_episode)),
        allowance_s=slot.allowance_s(90, all_bad_s=90 if is_stuck else 65),
        explanation=f"{evidence} {_RESTART if is_stuck else _TRANSFER}",
    )
    event = _move_leadership(slot, criteria, fault, may_prefer=not is_stuck)
    return replace(
        event,
        claims=(*event.claims, Claim(PD_SERVES, slot.at, slot.at + 120)),
        messages=wording.guess(slot, wording.ABOUT_BAD_REQUESTS),
    )


@event_kind("far-pd-leader")
def far_pd_leader(slot: Slot) -> ShiftEvent:
    leader = slot.cluster.pd_leader
    fault = PlannedFault("latency", leader, {"delay_ms": slot.chance.randrange(240, 320)})
    evidence = f"`clients` shows slow timestamps, and `ping` shows latency on all of {leader}'s links."
    return _faulty_leader(
        slot, fault, ("link-slow",), f"The network of the PD leader, {leader}, is slow", evidence, is_stuck=False
    )


@event_kind("pd-slow-disk")
def pd_slow_disk(slot: Slot) -> ShiftEvent:
    leader = slot.cluster.pd_leader
    fault = PlannedFault("slow-disk", leader, {"delay_ms": slot.chance.randrange(3500, 4200)})
    evidence = f"Timestamps are slow, and so is `etcd_disk_wal_fsync_duration_seconds` on {leader}."
    return _faulty_leader(
        slot, fault, ("slow-disk",), f"The disk of the PD leader, {leader}, is slow", evidence, is_stuck=False
    )


@event_kind("pd-disk-hung")
def pd_disk_hung(slot: Slot) -> ShiftEvent:
    leader = slot.cluster.pd_leader
    fault = PlannedFault("slow-disk", leader, {"delay_ms": 3_600_000})
    evidence = f"Timestamps fail. {leader} still answers, but its fsyncs no longer complete."
    return _faulty_leader(
        slot, fault, ("slow-disk",), f"The disk of the PD leader, {leader}, hangs", evidence, is_stuck=True
    )


@event_kind("pd-port-blocked")
def pd_port_blocked(slot: Slot) -> ShiftEvent:
    leader = slot.cluster.pd_leader
    title = f"A firewall blocks the client port of the PD leader, {leader}"
    evidence = f"All requests to {leader} time out, although it runs and its host answers `ping`."
    return _faulty_leader(
        slot, PlannedFault("block-port", leader), ("link-cut", "frozen"), title, evidence, is_stuck=True
    )


@event_kind("pd-blip")
def pd_blip(slot: Slot) -> ShiftEvent:
    leader = slot.cluster.pd_leader
    criteria = EventCriteria(
        title=f"The PD leader, {leader}, is cut off for some seconds",
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause(("link-cut", "link-slow", "frozen"), (leader,)),
        allowance_s=slot.allowance_s(0, all_bad_s=20),
        explanation=f"`clients` shows one interruption of the timestamps from {leader}, and its log shows that it lost "
        "its peers. Another member has taken over, so change nothing.",
    )
    claims = (
        *(Claim(resource, slot.at - LAG_S, slot.at + 90) for resource in ("PD", PD_SERVES)),
        Claim(PD_LEADER, slot.at - LAG_S),
    )
    fault = PlannedFault("cut", leader, for_s=slot.chance.randint(9, 14))
    return ShiftEvent(criteria, claims, (phase(slot.at, fault),), wording.guess(slot, wording.ABOUT_BAD_REQUESTS))
