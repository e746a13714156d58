"""Incidents in which a store's host or data is lost, and the host that only seems to be."""

from __future__ import annotations

from dataclasses import replace

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    WRONG_PD_SETTING,
    Claim,
    ShiftEvent,
    Slot,
    claim_file,
    claim_zone_outage,
    event_kind,
    phase,
    step,
)
from drillyard.drills.rulesets.shift.rules import REBUILD_WITHIN_S, format_clock
from drillyard.drills.spec.drill import PlannedFault
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement, TrueCause
from drillyard.model.state import keys

REPAIRS_OFF = "PD's repairs are off"
LABEL_SETTINGS = "server.labels*"  # no file has them at first, but an operator may label a new store that way
VERDICT_S = 60  # when the hardware team says whether a host will return


def _hardware_messages(slot: Slot, verdicts: tuple[str, ...], *details: str) -> tuple[ShiftMessage, ...]:
    """The hardware team's verdict comes last. A colleague may guess before that."""
    return (
        wording.say(slot, slot.at + 20, "Hardware", wording.CHECKING_HOST),
        *wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, slot.store),
        wording.say(slot, slot.at + VERDICT_S, "Hardware", verdicts, *details),
    )


def _claim_replacement(slot: Slot) -> tuple[Claim, ...]:
    rebuilt_by = slot.at + REBUILD_WITHIN_S
    return (
        Claim(slot.store, slot.at),
        Claim("moves", slot.at, rebuilt_by),
        Claim("spare", slot.at),
        replace(claim_file(list(slot.cluster.zones)[-1]), shared_by=""),  # a new store copies the last store's file
        Claim(slot.zone, slot.at, rebuilt_by),
        *claim_zone_outage(slot, slot.at, slot.at + 420),
    )


def _allow_replacement(slot: Slot) -> AllowedChanges:
    spare = slot.cluster.spare
    return AllowedChanges(
        (f"stop {spare}",),
        may_stay=(f"remove {slot.store}", "add-store", keys.CONFIG_FILE.of(spare, "*"), "*.replica-schedule-limit"),
    )


@event_kind("host-dead")
def host_dead(slot: Slot) -> ShiftEvent:
    store, rebuilt_by, obstacle = slot.store, slot.at + REBUILD_WITHIN_S, slot.draw_complication(REPAIRS_OFF)
    goal, in_zone = {keys.REGIONS.of(store): f"0 or {ABSENT}"}, {keys.ZONE.of(slot.cluster.spare): slot.zone}
    criteria = EventCriteria(
        title=f"{store}'s host is lost for good",
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause(("host-down", "data-lost"), (store,)),
        also_true=WRONG_PD_SETTING if obstacle else None,
        goal=goal,
        requirements=(
            slot.by_deadline(rebuilt_by, f"{store}'s replicas were not rebuilt", goal),
            slot.by_deadline(rebuilt_by, f"The spare was not a store in {slot.zone}", in_zone),
        ),
        allowed=_allow_replacement(slot),
        allowance_s=slot.allowance_s(240, store_bad_s=60),
        explanation=f"Add the spare, label it zone={slot.zone}, and delete the lost store in PD."
        + " Nothing is rebuilt until `replica-schedule-limit` is above 0 again." * bool(obstacle),
    )
    steps = [step("set", setting="schedule.replica-schedule-limit", value=0)] * bool(obstacle)
    phases = (phase(slot.at, PlannedFault("host-down", store), *steps),)
    messages = _hardware_messages(slot, wording.HOST_IS_LOST)
    return ShiftEvent(criteria, _claim_replacement(slot), phases, messages, complications=(obstacle,))


@event_kind("host-reboots")
def host_reboots(slot: Slot) -> ShiftEvent:
    """The twin of `host_dead`. It always comes first, so a spare that is wasted here is missing there."""
    store, back_at = slot.store, slot.later(120, 200)
    untouched = {keys.STORE_STATE.of(store): "Up", keys.MEMBER.of(slot.cluster.spare): ABSENT}
    criteria = EventCriteria(
        title=f"{store}'s host is down for a few minutes",
        starts_s=slot.at,
        due_s=slot.due_s,
        settles_s=slot.at + VERDICT_S + 30,
        cause=TrueCause(("host-down",), (store,)),
        requirements=(Requirement(f"{store} was replaced, although it came back.", untouched, slot.at, back_at),),
        allowed=AllowedChanges((f"evict {store}",)),
        allowance_s=slot.allowance_s(0, store_bad_s=35),
        explanation="The hardware team says that the host will be back, so wait for it.",
    )
    claims = (
        *slot.claim_store(back_at + 90),
        Claim("spare", 0, back_at),
        *claim_zone_outage(slot, slot.at, back_at + 30),
    )
    messages = _hardware_messages(slot, wording.HOST_RETURNS, format_clock(back_at + 20))
    fault = PlannedFault("host-down", store, for_s=back_at - slot.at)
    return ShiftEvent(criteria, claims, (phase(slot.at, fault),), messages)


def _data_lost(slot: Slot, fault: str, title: str, evidence: str) -> ShiftEvent:
    store, rebuilt_by, allowed = slot.store, slot.at + REBUILD_WITHIN_S, _allow_replacement(slot)
    in_place = {keys.MEMBER.of(store): "running", keys.STORE_STATE.of(store): "Up", keys.ZONE.of(store): slot.zone}
    on_spare = {keys.STORE_STATE.of(store): "not Up", keys.ZONE.of(slot.cluster.spare): slot.zone}
    replaced = slot.by_deadline(rebuilt_by, f"No new store in {slot.zone} had replaced {store}'s old one", in_place)
    criteria = EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause(("data-lost",), (store,)),
        requirements=(replace(replaced, alternative=on_spare),),
        allowed=replace(
            allowed,
            changes=(*allowed.changes, f"stop {store}", f"delete-data {store}"),
            may_stay=(*allowed.may_stay, keys.CONFIG_FILE.of(store, LABEL_SETTINGS)),
        ),
        allowance_s=slot.allowance_s(0, store_bad_s=70),
        explanation=f"{evidence} Delete the store in PD with `?force=true`, start it with an empty data directory, and "
        f"label it zone={slot.zone}. A store on the spare host may replace it instead.",
    )
    messages = wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, store)
    return ShiftEvent(criteria, _claim_replacement(slot), (phase(slot.at, PlannedFault(fault, store)),), messages)


@event_kind("disk-wiped")
def disk_wiped(slot: Slot) -> ShiftEvent:
    evidence = 'It logs "duplicated store address", and its host shows that its data directory is new.'
    return _data_lost(slot, "wipe", f"{slot.store} restarts with an empty disk", evidence)


@event_kind("data-corrupt")
def data_corrupt(slot: Slot) -> ShiftEvent:
    return _data_lost(slot, "corrupt", f"One of {slot.store}'s data files is corrupt", "It logs a checksum mismatch.")
