"""Rules for what keeps PD from balancing the stores, and for stores that stay uneven."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from statistics import median
from urllib.parse import quote

from drillyard.health.causes.cause import join_names
from drillyard.health.findings.overload import is_under_pressure
from drillyard.health.findings.pd_switches import IF_UNINTENDED, PdSwitch, find_switched_off, resume_command
from drillyard.health.findings.placement import can_hold
from drillyard.health.findings.rule import Match, list_briefly, names_of, rule
from drillyard.health.findings.survey import StoreRecord, Survey, SurveyedMember

UNEVEN = "stores-uneven"
MAX_SCORE_RATIO, MIN_COUNT_GAP, SETTLED_AFTER_S = 1.5, 50, 600
BALANCE_SWITCHES = (
    PdSwitch("schedule.leader-schedule-limit", 4),
    PdSwitch("schedule.region-schedule-limit", 2048),
    PdSwitch("schedule.tolerant-size-ratio", 0, lambda ratio: ratio > 100),  # the gap that PD accepts, in regions
)
HOT_REGION_SWITCH = PdSwitch("schedule.hot-region-schedule-limit", 4)
BALANCE_SCHEDULERS = ("balance-leader-scheduler", "balance-region-scheduler", "balance-hot-region-scheduler")
GRANT_SCHEDULERS = ("grant-leader-scheduler", "grant-hot-region-scheduler")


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
    ("store-overloaded", "hot-region", UNEVEN),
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


def _find_stopped_schedulers(survey: Survey) -> Iterator[Match]:
    if not (schedulers := survey.schedulers):  # a new PD leader lists none until it has heard from the regions
        return
    states, commands = [], []
    for name in (name for name in BALANCE_SCHEDULERS if schedulers.get(name, True)):
        is_paused = name in schedulers
        states.append(f"{name} is {'paused' if is_paused else 'missing'}")
        resume, add = resume_command(survey, f"/schedulers/{name}"), survey.act("add-scheduler", scheduler=name)
        commands.append(resume if is_paused else add)
    for name in (name for name in GRANT_SCHEDULERS if not schedulers.get(name, True)):
        states.append(f"{name} gathers leaders on chosen stores")
        commands.append(survey.act("remove-scheduler", scheduler=name))
    if states:
        fix = f"{IF_UNINTENDED} {join_names(commands)}"
        yield Match((), join_names(states), survey.pd_ctl("scheduler show"), fix, is_critical=False)


def _find_rejected_leaders(survey: Survey) -> Iterator[Match]:
    for label in survey.settings.get("label-property.reject-leader") or ():
        key, value = label["key"], label["value"]
        if stores := [one for one in survey.stores if one.is_up and one.store.labels.get(key) == value]:
            body = json.dumps({"type": "reject-leader", "action": "delete", "label-key": key, "label-value": value})
            undo = survey.act("pd-send", "--yes", method="POST", path="/config/label-property", body=body)
            measured = f"a property of the label {key}={value} keeps leaders off {list_briefly(names_of(stores))}"
            evidence = survey.pd_ctl("config show label-property")
            yield Match(names_of(stores), measured, evidence, f"{IF_UNINTENDED} {undo}", is_critical=False)


@rule(
    "balance-off",
    "a limit for balancing is 0, also for a limited time; a balance scheduler is missing or paused; or a scheduler, "
    "tolerance, label property or region label overrides balancing",
    (UNEVEN,),
)
def balance_off(survey: Survey) -> Iterator[Match]:
    yield from find_switched_off(survey, BALANCE_SWITCHES, "PD does not balance the stores")
    yield from find_switched_off(survey, [HOT_REGION_SWITCH], "PD does not spread hot regions")
    yield from _find_stopped_schedulers(survey)
    yield from _find_rejected_leaders(survey)
    if rules := survey.denying_label_rules:
        path = f"/config/region-label/rule/{quote(rules[0], safe='')}"
        yield Match(
            (),
            f"PD neither balances nor merges the regions that are labelled schedule=deny by {list_briefly(rules)}",
            survey.any_pd.curl("/pd/api/v1/config/region-label/rules"),
            f"{IF_UNINTENDED} {survey.act('pd-send', '--yes', method='DELETE', path=path)}",
            is_critical=False,
        )


def _find_settled_stores(survey: Survey) -> list[SurveyedMember]:
    def is_avoided(store: StoreRecord) -> bool:
        has_no_weight = not (store.leader_weight and store.region_weight)
        return store.is_evicted or store.is_low_on_space or store.slow_score > 1 or has_no_weight

    stores = (one for one in survey.stores if one.is_up and one.store.uptime_s > SETTLED_AFTER_S)
    return [one for one in stores if not is_avoided(one.store) and can_hold(one.store, ())]


def _group_by_domain(survey: Survey, stores: Sequence[SurveyedMember]) -> list[list[SurveyedMember]]:
    """Group the stores between which PD is free to move replicas: those that differ only in the narrowest label.

    Zones may be uneven by design, and so may hosts that have different numbers of stores.
    """
    narrowest = str(survey.settings.get("replication.location-labels") or "host").rpartition(",")[2]
    groups: dict[object, list[SurveyedMember]] = defaultdict(list)
    for one in stores:
        groups[frozenset(pair for pair in one.store.labels.items() if pair[0] != narrowest)].append(one)

    def has_equal_domains(group: Sequence[SurveyedMember]) -> bool:
        return len(set(Counter(one.store.labels.get(narrowest, one.name) for one in group).values())) == 1

    return [group for group in groups.values() if has_equal_domains(group)]


def find_uneven_stores(survey: Survey) -> Iterator[tuple[str, str]]:
    """Yield the kind and description of each gap that PD would close. Its scores allow for weights and disks."""
    regions, stores = sum(one.store.leaders for one in survey.stores), _find_settled_stores(survey)
    domains = _group_by_domain(survey, stores)
    may_pin_leaders = survey.is_tidb or any(
        rule.get("label_constraints") or rule.get("role") in ("leader", "follower") for rule in survey.placement_rules
    )
    for group in filter(None, domains if may_pin_leaders else [stores]):
        ranked = ((one.store.leader_score, one.store.leaders, one.store.replicas, one.name) for one in group)
        yield from (("leader", gap) for gap in _describe_gap(ranked, "leaders"))
    for group in domains:
        ranked = ((one.store.region_score, one.store.replicas, regions, one.name) for one in group)
        yield from (("region", gap) for gap in _describe_gap(ranked, "replicas"))


def _describe_gap(stores: Iterable[tuple[float, int, int, str]], what: str) -> Iterator[str]:
    """Each store is given as its score, its count, the most that it could have, and its name."""
    ranked = sorted(stores)
    (low, few, most, emptiest), (high, many, _, fullest) = ranked[0], ranked[-1]
    if high > MAX_SCORE_RATIO * low and many - few >= MIN_COUNT_GAP and few < most:
        yield f"{fullest} has {many} {what} but {emptiest} has {few}"


@rule(
    UNEVEN,
    f"of two similar stores that have run for {SETTLED_AFTER_S // 60} minutes, one has over {MAX_SCORE_RATIO:g} times "
    f"the other's score and {MIN_COUNT_GAP} more leaders or replicas, and PD has stopped balancing",
)
def stores_uneven(survey: Survey) -> Iterator[Match]:
    if not survey.schedulers:  # a new PD leader balances only once it has heard from the regions
        return
    if gaps := [gap for kind, gap in find_uneven_stores(survey) if kind not in survey.balancing]:
        yield Match(
            (),
            f"{list_briefly(gaps)}, and PD is not balancing them",
            survey.pd_ctl("store"),
            f"check the store limits (`{survey.pd_ctl('store limit')}`), and whether a placement rule intends this "
            f"(`{survey.pd_ctl('config placement-rules show')}`)",
            is_critical=False,
        )


RULES = (leaders_evicted, leader_weight, balance_off, stores_uneven)
