"""Rules for what keeps PD from replacing replicas.

With placement rules, the default, PD runs its rule checker. That ignores the replica checker and all of its switches.
`max-snapshot-count` and `max-pending-peer-count` are left out because no value of theirs stops repairs.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace

from drillyard.health.causes.cause import join_names
from drillyard.health.findings.pd_switches import (
    IF_UNINTENDED,
    PdSwitch,
    boolean_switch,
    duration_switch,
    find_paused_checkers,
    find_switched_off,
)
from drillyard.health.findings.rule import MAX_LISTED, REDUCED_TOLERANCE, Match, list_briefly, names_of, rule
from drillyard.health.findings.survey import StoreRecord, Survey, SurveyedMember
from drillyard.model.observation import LOW_SPACE

MIN_STORE_LIMIT, DEFAULT_STORE_LIMIT = 1, 15  # replicas per minute
NO_REPAIRS = "PD does not replace lost replicas"
LOW_SPACE_RATIO = "schedule.low-space-ratio"
GLOBAL_SWITCHES = (
    boolean_switch("schedule.halt-scheduling", "false"),
    PdSwitch("schedule.scheduler-max-waiting-operator", 5),
)
REPAIR_SWITCHES = (PdSwitch("schedule.replica-schedule-limit", 64),)
REPLICA_CHECKER_SWITCHES = {
    NO_REPAIRS: ("schedule.enable-make-up-replica", "schedule.enable-remove-down-replica"),
    "PD cannot empty a store that is being removed": ("schedule.enable-replace-offline-replica",),
    "PD does not remove surplus replicas": ("schedule.enable-remove-extra-replica",),
    "PD leaves replicas in the same failure domain": ("schedule.enable-location-replacement",),
}
DOWN_TIME = duration_switch("schedule.max-store-down-time", "30m", 86_400)
PATROL_INTERVAL = duration_switch("schedule.patrol-region-interval", "10ms", 10)
RULE_CHECKERS = {"rule": NO_REPAIRS, "joint-state": "PD does not complete interrupted replica moves"}
REPLICA_CHECKERS = {
    "replica": NO_REPAIRS,
    "learner": "PD does not promote new replicas to voters",
    "joint-state": RULE_CHECKERS["joint-state"],
}


def _uses_placement_rules(survey: Survey) -> bool:
    return str(survey.settings.get("replication.enable-placement-rules", "true")).lower() == "true"


def checkers_in_use(survey: Survey) -> dict[str, str]:
    """Return PD's repairing checkers, each with the effect of pausing it."""
    return RULE_CHECKERS if _uses_placement_rules(survey) else REPLICA_CHECKERS


def find_repair_blockers(survey: Survey) -> Iterator[Match]:
    if survey.is_recovering:
        yield Match(
            (),
            f"an online unsafe recovery is running, and until it ends, {NO_REPAIRS}",
            survey.pd_ctl("unsafe remove-failed-stores show"),
            "wait until it finishes or times out",
        )
    yield from find_switched_off(survey, GLOBAL_SWITCHES, "PD neither replaces lost replicas nor balances the stores")
    yield from find_switched_off(survey, REPAIR_SWITCHES, NO_REPAIRS)
    yield from find_paused_checkers(survey, checkers_in_use(survey))
    if not _uses_placement_rules(survey):
        for effect, names in REPLICA_CHECKER_SWITCHES.items():
            yield from find_switched_off(survey, map(boolean_switch, names), effect)


@rule(
    "repair-off",
    "a limit for repairs is 0, or a setting or pause stops them, also for a limited time",
    data=REDUCED_TOLERANCE,
)
def repair_off(survey: Survey) -> Iterator[Match]:
    return (replace(match, is_critical=survey.short_regions > 0) for match in find_repair_blockers(survey))


@rule(
    "repair-off",
    "PD waits over a day before it replaces the replicas of a dead store, or over 10 s between checks of the regions",
    data=REDUCED_TOLERANCE,
)
def repair_postponed(survey: Survey) -> Iterator[Match]:
    yield from find_switched_off(survey, [DOWN_TIME], "PD waits that long before it replaces lost replicas")
    yield from find_switched_off(survey, [PATROL_INTERVAL], "PD is slow to notice regions that need repair")


def store_limit(survey: Survey, store_id: int, kind: str) -> float:
    """Return how many replicas a minute the store may gain ("add-peer") or lose ("remove-peer")."""
    lasting = survey.settings.get(f"schedule.store-limit.{store_id}.{kind}", math.inf)
    return float(survey.setting_in_effect(f"{kind}-{store_id}", lasting))


def find_throttled_stores(survey: Survey, stores: Sequence[SurveyedMember], kind: str) -> Iterator[Match]:
    """The fix changes only these limits, because the others may have been tuned."""
    limits = {one.name: store_limit(survey, one.store.store_id, kind) for one in stores}
    if slow := [name for name, limit in limits.items() if limit < MIN_STORE_LIMIT]:
        is_everywhere = len(slow) == len(limits) > 1
        members = [{}] if is_everywhere else [{"member": name} for name in slow[:MAX_LISTED]]
        commands = (survey.act("set-store-limit", rate=DEFAULT_STORE_LIMIT, kind=kind, **one) for one in members)
        is_temporary = any(name.startswith(f"{kind}-") for name in survey.temporary_settings or {})
        yield Match(
            () if is_everywhere else tuple(slow),
            f"{'each store' if is_everywhere else list_briefly(slow)} may {'gain' if kind == 'add-peer' else 'lose'} "
            f"only {max(limits[name] for name in slow):g} replicas a minute",
            survey.pd_ctl("store limit"),
            f"{IF_UNINTENDED} {join_names(commands)}" + ", and wait for the temporary limits to expire" * is_temporary,
            is_critical=is_everywhere and survey.short_regions > 0,
        )


@rule("repair-off", f"a store's limit is under {MIN_STORE_LIMIT} replica a minute", data=REDUCED_TOLERANCE)
def repair_throttled(survey: Survey) -> Iterator[Match]:
    for kind in ("add-peer", "remove-peer"):
        yield from find_throttled_stores(survey, [one for one in survey.stores if one.is_up], kind)


def is_too_full_for_pd(survey: Survey, store: StoreRecord) -> bool:
    if (ratio := survey.settings.get(LOW_SPACE_RATIO)) is None:
        return store.is_low_on_space
    return bool(store.free < 1 - ratio) and not store.has_few_regions


@rule("repair-off", f"a lowered {LOW_SPACE_RATIO} keeps replicas off stores that have room", data=REDUCED_TOLERANCE)
def space_ratio_lowered(survey: Survey) -> Iterator[Match]:
    roomy = (one for one in survey.stores if one.is_up and not one.store.is_low_on_space)
    if avoided := [one for one in roomy if is_too_full_for_pd(survey, one.store)]:
        effect = f"PD places no replicas on {list_briefly(names_of(avoided))}"
        for match in find_switched_off(survey, [PdSwitch(LOW_SPACE_RATIO, 1 - LOW_SPACE, bool)], effect):
            yield replace(match, is_critical=survey.short_regions > 0)


RULES = (repair_off, repair_postponed, repair_throttled, space_ratio_lowered)
