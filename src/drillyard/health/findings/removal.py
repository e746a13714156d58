"""Rules for stores that are being removed. The `stores-up` check fails only if their replicas have stopped moving."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.health.causes.cause import NO_DATA_LOST
from drillyard.health.findings.placement import find_unplaceable
from drillyard.health.findings.repair import (
    find_repair_blockers,
    find_throttled_stores,
    is_too_full_for_pd,
)
from drillyard.health.findings.rule import Match, list_briefly, names_of, rule
from drillyard.health.findings.survey import StoreRecord, Survey, SurveyedMember
from drillyard.model.plurals import format_count

OFFLINE = "store-offline"
SAFE = f"{NO_DATA_LOST}; each replica is replaced before it is deleted"
OR_CANCEL = "if the removal is unexpected, ask the cluster's owner whether to cancel it"
KEEP_RUNNING = f"keep it running until PD lists it as Tombstone; {OR_CANCEL}"


def _describe(name: str, store: StoreRecord) -> str:
    return f"{name} is being removed, with {format_count(store.replicas, 'replica')} left"


@rule(OFFLINE, "a store is being removed (a warning while PD moves its replicas)", data=SAFE)
def removal_in_progress(survey: Survey) -> Iterator[Match]:
    leaving = [one for one in survey.stores if one.store.state == "Offline"]
    if leaving and survey.have_checks_passed:
        evidence = survey.any_pd.curl("/pd/api/v1/stores/progress?action=removing")
        measured = list_briefly(_describe(one.name, one.store) for one in leaving)
        yield Match(names_of(leaving), measured, evidence, KEEP_RUNNING, is_critical=False)


def _find_obstacles(survey: Survey, store: SurveyedMember) -> Iterator[tuple[str, str]]:
    """Yield what may keep PD from moving the store's replicas, and its fix. The surest come first."""
    yield from ((match.measured, match.fix) for match in find_repair_blockers(survey))
    targets, wanted = [one for one in survey.stores if one.is_up], survey.settings.get("replication.max-replicas", 0)
    if len(targets) < wanted:
        yield f"each region needs {wanted} stores, and only {len(targets)} others are up", "add a store"
    if full := [one for one in targets if is_too_full_for_pd(survey, one.store)]:
        yield f"there is too little space on {list_briefly(names_of(full))}", "free or add disk space, or add a store"
    matches = (
        *find_unplaceable(survey),
        *find_throttled_stores(survey, [store], "remove-peer"),
        *find_throttled_stores(survey, targets, "add-peer"),
    )
    yield from ((match.measured, match.fix) for match in matches)
    rules = survey.pd_ctl("config placement-rules show")
    yield (
        "no setting, limit or full store explains it",
        f"if the removal has only just begun, check again; otherwise see whether the placement rules (`{rules}`) leave "
        "the replicas a store to go to, and look for failed operators in the PD leader's log",
    )


@rule(OFFLINE, "PD has stopped moving the replicas of a store that is being removed", data=SAFE)
def removal_stalled(survey: Survey) -> Iterator[Match]:
    names = {name for cause in survey.check_causes if cause.name == OFFLINE for name in cause.members}
    for store in (one for one in survey.stores if one.name in names and one.store.replicas):
        reason, fix = next(_find_obstacles(survey, store))
        measured = f"{_describe(store.name, store.store)}, but PD is not moving any: {reason}"
        yield Match((store.name,), measured, survey.pd_ctl("operator show"), f"{fix}; {OR_CANCEL}")


@rule(OFFLINE, "a TiFlash store is being removed", data=SAFE)
def tiflash_removal(survey: Survey) -> Iterator[Match]:
    for name, store in survey.tiflash.items():
        if store.state == "Offline":
            measured, fix = _describe(name, store), KEEP_RUNNING
            if store.store_id in survey.stalled_store_ids:
                measured += ", but PD is not moving any"
                fix = (
                    "add a TiFlash store, or ask the tables' owners to lower their replicas to the number of TiFlash "
                    "stores that remain (ALTER TABLE ... SET TIFLASH REPLICA)"
                )
            yield Match((name,), measured, survey.pd_ctl(f"store {store.store_id}"), fix, is_critical=False)


RULES = (removal_in_progress, removal_stalled, tiflash_removal)
