"""Rules for PD settings that prevent the repair, placement, balancing or merging of regions.

Someone may have changed a setting on purpose, as restore and upgrade tools do, so the fixes say to ask first.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from statistics import median

from drillyard.health.causes.cause import join_names
from drillyard.health.findings.overload import is_under_pressure
from drillyard.health.findings.rule import (
    REDUCED_TOLERANCE,
    Match,
    rule,
)
from drillyard.health.findings.survey import Survey
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_seconds
from drillyard.model.observation import SILENT_STATES

MIN_SMALL_REGIONS = 32
DOWN_TIME, MAX_DOWN_TIME_S = "schedule.max-store-down-time", 86_400
MIN_STORE_LIMIT, DEFAULT_STORE_LIMIT = 1, 15  # new replicas per minute
REPAIR_CHECKERS, MERGE_CHECKER = ("rule", "replica"), "merge"
IF_UNINTENDED = "ask the cluster's owner whether this is still intended; if not, run"
# Settings that turn a kind of scheduling off if they are 0, with their defaults in PD 8.5.
REPAIR_SETTINGS = {"schedule.replica-schedule-limit": 64}
BALANCE_SETTINGS = {"schedule.leader-schedule-limit": 4, "schedule.region-schedule-limit": 2048}
MERGE_SETTINGS = {
    "schedule.max-merge-region-size": 54,
    "schedule.max-merge-region-keys": 540_000,
    "schedule.merge-schedule-limit": 8,
}
BALANCE_SCHEDULERS = ("balance-leader-scheduler", "balance-region-scheduler")
REPAIR_SWITCHES = {
    "schedule.halt-scheduling": "false",
    "schedule.enable-make-up-replica": "true",
    "schedule.enable-remove-down-replica": "true",
}


def _find_zero_settings(
    survey: Survey, defaults: Mapping[str, int], effect: str, *, is_critical: bool = False
) -> Iterator[Match]:
    if off := [name for name in defaults if survey.settings.get(name) == 0]:
        commands = join_names(survey.act("set", setting=name, value=defaults[name]) for name in off)
        measured = f"{join_names(off)} {'is' if len(off) == 1 else 'are'} 0, so {effect}"
        yield Match((), measured, survey.pd_ctl("config show"), f"{IF_UNINTENDED} {commands}", is_critical)


def _find_paused_checkers(
    survey: Survey, names: Iterable[str], effect: str, *, is_critical: bool = False
) -> Iterator[Match]:
    for name in (name for name in names if name in survey.paused_checkers):
        resume = survey.act("pd-send", "--yes", method="POST", path=f"/checker/{name}", body='{"delay": 0}')
        evidence = survey.any_pd.curl(f"/pd/api/v1/checker/{name}")
        yield Match(
            (), f"the {name} checker is paused, so {effect}", evidence, f"{IF_UNINTENDED} {resume}", is_critical
        )


@rule("repair-off", "PD's limit for replica repairs is 0, or they are paused or switched off", data=REDUCED_TOLERANCE)
def repair_off(survey: Survey) -> Iterator[Match]:
    effect, is_needed = "PD does not replace lost replicas", survey.short_regions > 0
    yield from _find_zero_settings(survey, REPAIR_SETTINGS, effect, is_critical=is_needed)
    yield from _find_paused_checkers(survey, REPAIR_CHECKERS, effect, is_critical=is_needed)
    for setting, usual in REPAIR_SWITCHES.items():
        if (value := str(survey.settings.get(setting, usual)).lower()) != usual:
            fix = f"{IF_UNINTENDED} {survey.act('set', setting=setting, value=usual)}"
            yield Match((), f"{setting} is {value}, so {effect}", survey.pd_ctl("config show"), fix, is_needed)


@rule("repair-off", "PD waits over a day before it replaces the replicas of a dead store", data=REDUCED_TOLERANCE)
def repair_postponed(survey: Survey) -> Iterator[Match]:
    with suppress(BadInput):
        if parse_seconds(value := survey.settings.get(DOWN_TIME, 0)) > MAX_DOWN_TIME_S:
            fix = f"{IF_UNINTENDED} {survey.act('set', setting=DOWN_TIME, value='30m')}"
            measured = f"{DOWN_TIME} is {value}, so PD waits that long before it replaces lost replicas"
            yield Match((), measured, survey.pd_ctl("config show"), fix, is_critical=False)


@rule(
    "repair-off",
    f"replicas are missing, and every store's limit is under {MIN_STORE_LIMIT} a minute",
    data=REDUCED_TOLERANCE,
)
def repair_throttled(survey: Survey) -> Iterator[Match]:
    settings = (f"schedule.store-limit.{one.store.store_id}.add-peer" for one in survey.stores if one.is_up)
    highest = max((survey.settings.get(name, math.inf) for name in settings), default=math.inf)
    if survey.short_regions and highest < MIN_STORE_LIMIT:
        fix = f"{IF_UNINTENDED} {survey.act('set-store-limit', rate=DEFAULT_STORE_LIMIT)}"
        yield Match((), f"no store may gain more than {highest:g} replicas a minute", survey.pd_ctl("store limit"), fix)


@rule(
    "no-store-fits",
    "the live stores cover fewer failure domains than the isolation level requires",
    data=REDUCED_TOLERANCE,
)
def no_store_fits(survey: Survey) -> Iterator[Match]:
    label, wanted = survey.settings.get("replication.isolation-level"), survey.settings.get("replication.max-replicas")
    places = {one.store.labels.get(str(label)) for one in survey.stores if one.is_up}
    is_short = survey.short_regions or any(one.store.state in SILENT_STATES for one in survey.stores)
    if label and wanted and is_short and len(places) < wanted:
        measured = f"each of the {wanted} replicas needs a different {label}, but the live stores cover {len(places)}"
        yield Match((), measured, survey.pd_ctl("store"), f"bring back or add a store in another {label}")


@rule("labels-ignored", "stores share a failure domain, and PD has no location labels", data=REDUCED_TOLERANCE)
def labels_ignored(survey: Survey) -> Iterator[Match]:
    stores = [one.store for one in survey.stores if one.store.state not in ("", "Tombstone")]
    if survey.settings.get(setting := "replication.location-labels") != "" or not stores:
        return
    rules = survey.placement_rules
    if any(rule.get("location_labels") for rule in rules) or sum("label_constraints" in rule for rule in rules) > 1:
        return  # the placement rules spread the replicas
    common = [label for label in stores[0].labels if all(label in store.labels for store in stores)]
    domains = {label: len({store.labels[label] for store in stores}) for label in common}
    widest_first = sorted((label for label in common if domains[label] > 1), key=lambda label: (domains[label], label))
    replicas = survey.settings.get("replication.max-replicas", math.inf)
    if shared := [label for label in widest_first if replicas <= domains[label] < len(stores)]:
        yield Match(
            (),
            f"some stores share a {shared[0]}, and PD may place a majority of a region's replicas on them",
            survey.pd_ctl("config show replication"),
            "if these labels describe failure domains, from the widest to the narrowest: "
            + survey.act("set", setting=setting, value=",".join(widest_first)),
            is_critical=False,
        )


@rule("leaders-evicted", "a scheduler evicts leaders from a store that shows no problem")
def leaders_evicted(survey: Survey) -> Iterator[Match]:
    for one in survey.stores:
        if one.store.is_evicted and one.is_up:
            scheduler = f"evict-leader-scheduler-{one.store.store_id}"
            yield Match(
                (one.name,),
                f"a scheduler is evicting leaders from {one.name}",
                survey.pd_ctl("scheduler config evict-leader-scheduler"),
                f"{IF_UNINTENDED} {survey.act('remove-scheduler', scheduler=scheduler)}",
                is_critical=False,
            )


@rule(
    "leader-weight",
    "a store with a raised weight has over twice the average number of leaders",
    ("store-overloaded", "hot-region"),
)
def leader_weight(survey: Survey) -> Iterator[Match]:
    stores = [one for one in survey.stores if one.is_up]
    total, usual = sum(one.store.leaders for one in stores), median([one.store.leader_weight for one in stores] or [1])
    for one in stores:
        if (store := one.store).leader_weight > usual and store.leaders * len(stores) > 2 * total > 2 * len(stores):
            body = f'{{"leader": {usual:g}, "region": {store.region_weight:g}}}'
            reset = survey.act("pd-send", "--yes", method="POST", path=f"/store/{store.store_id}/weight", body=body)
            yield Match(
                (one.name,),
                f"{one.name} leads {store.leaders} of {total} regions, with a weight of {store.leader_weight:g}",
                survey.pd_ctl(f"store {store.store_id}"),
                f"{IF_UNINTENDED} {reset}",
                is_critical=is_under_pressure(one),
            )


@rule("balance-off", "a limit for balancing is 0, or a balance scheduler is missing or paused")
def balance_off(survey: Survey) -> Iterator[Match]:
    yield from _find_zero_settings(survey, BALANCE_SETTINGS, "PD does not balance the stores")
    if not (schedulers := survey.schedulers):  # a new PD leader lists none until it has heard from the regions
        return
    commands = {
        name: survey.act("pd-send", "--yes", method="POST", path=f"/schedulers/{name}", body='{"delay": 0}')
        if name in schedulers
        else survey.act("add-scheduler", scheduler=name)
        for name in BALANCE_SCHEDULERS
        if schedulers.get(name, True)
    }
    if commands:
        measured = join_names(f"{name} is {'paused' if name in schedulers else 'missing'}" for name in commands)
        fix = f"{IF_UNINTENDED} {join_names(commands.values())}"
        yield Match((), measured, survey.pd_ctl("scheduler show"), fix, is_critical=False)


def is_merging_off(settings: Mapping[str, object]) -> bool:
    """True if PD merges no regions. A key limit of 0 alone only means that PD derives it from the size limit."""
    return 0 in (settings.get("schedule.max-merge-region-size"), settings.get("schedule.merge-schedule-limit"))


@rule("merge-off", f"merging is paused or turned off, and at least {MIN_SMALL_REGIONS} regions are nearly empty")
def merge_off(survey: Survey) -> Iterator[Match]:
    if survey.small_regions >= MIN_SMALL_REGIONS:
        effect = f"{survey.small_regions} nearly empty regions remain"
        yield from _find_paused_checkers(survey, [MERGE_CHECKER], effect)
        if is_merging_off(survey.settings):
            yield from _find_zero_settings(survey, MERGE_SETTINGS, effect)


RULES = (
    repair_off,
    repair_postponed,
    repair_throttled,
    no_store_fits,
    labels_ignored,
    leaders_evicted,
    leader_weight,
    balance_off,
    merge_off,
)
