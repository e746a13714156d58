"""Read PD's part of a survey: stores, settings, schedulers, safe points and region statistics."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Collection
from dataclasses import replace
from typing import Any

from drillyard.clients import response_parsing
from drillyard.clients.pd_api import EVICTION, SHORT_LIST
from drillyard.clients.pd_operators import read_recent_operators
from drillyard.clients.timestamps import physical_ms
from drillyard.health.findings import metrics
from drillyard.health.findings.balance import find_uneven_stores
from drillyard.health.findings.region_sizes import MERGE_CHECKER, is_merging_off
from drillyard.health.findings.repair import checkers_in_use
from drillyard.health.findings.survey import RegionTraffic, StoreRecord, Survey, SurveyedMember
from drillyard.inputs.documents import dotted_items
from drillyard.model.observation import ObservedStore, store_at
from drillyard.operations.survey.source import SurveySource, essential_timeout_s, or_none

ALL_STORES = "/stores?state=0&state=1&state=2"  # including tombstones
BUSIEST_REGIONS = 16


async def add_pd_state(source: SurveySource, survey: Survey) -> Survey:
    timeout_s = essential_timeout_s(survey)
    essential = asyncio.gather(
        or_none(_read_stores(source), timeout_s),
        or_none(_read_settings(source), timeout_s),
        or_none(_read_schedulers(source), timeout_s),
        or_none(_read_safe_points(source), timeout_s),
    )
    (stores, settings, scheduling, gc), versions, short, temporary, label_rules, rules = await asyncio.gather(
        essential,
        or_none(_read_pd_versions(source)),
        or_none(_count_short_regions(source, survey)),
        or_none(source.temporary_settings(), timeout_s),
        or_none(_read_denying_label_rules(source), timeout_s),
        or_none(_read_placement_rules(source), timeout_s),  # fails if placement rules are disabled
    )
    facts = {"stores": stores, "settings": settings, "schedulers": scheduling, "safe points": gc}
    (schedulers, evicted), (gc_age_s, services) = scheduling or (None, ()), gc or (None, {})
    members = (replace(member, version=(versions or {}).get(member.name, "")) for member in survey.members)
    survey = replace(
        survey,
        members=tuple(_add_store(member, stores or {}, evicted) for member in members),
        settings=settings or {},
        schedulers=schedulers,
        temporary_settings=temporary,
        denying_label_rules=label_rules or (),
        tiflash={store.name: record for store, record in (stores or {}).items() if store.is_tiflash},
        placement_rules=rules or (),
        unread=tuple(name for name, fact in facts.items() if fact is None),
        gc_age_s=gc_age_s,
        safe_point_ages_s=services,
        short_regions=short or 0,
    )
    checkers = (await or_none(_read_paused_checkers(source, survey), timeout_s) if settings else None) or ()
    is_merging = not is_merging_off(survey) and MERGE_CHECKER not in checkers
    small = 0 if is_merging else await or_none(source.count_regions("empty-region"))
    is_recovering = bool(survey.failed_check and await or_none(_is_recovering(source)))
    survey = replace(survey, paused_checkers=checkers, small_regions=small or 0, is_recovering=is_recovering)
    return await or_none(_add_recent_operators(source, survey)) or survey


async def _add_recent_operators(source: SurveySource, survey: Survey) -> Survey:
    leaving = [one.store_id for one in survey.tiflash.values() if one.state == "Offline" and one.replicas]
    if not leaving and not any(find_uneven_stores(survey)):
        return survey
    recent = await read_recent_operators(source.pd_get, source.now())
    stalled = tuple(store_id for store_id in leaving if not recent.is_emptying(store_id))
    return replace(survey, balancing=tuple(filter(recent.is_balancing, survey.balancing)), stalled_store_ids=stalled)


async def _is_recovering(source: SurveySource) -> bool:
    stage = (await source.pd_get("/admin/unsafe/remove-failed-stores/show"))[-1]["info"].lower()
    return not stage.startswith(("no on-going", "unsafe recovery finished", "unsafe recovery failed"))


async def read_large_regions(source: SurveySource, survey: Survey) -> dict[int, int]:
    """Return the sizes of regions that are due for a split. PD is asked only if its metrics count any."""
    if not (count := survey.pd_leader.metrics.highest(metrics.REGION_STATUS) if survey.pd_leader else 0):
        return {}
    path = "/regions/check/oversized-region" if count <= SHORT_LIST else f"/regions/size?limit={BUSIEST_REGIONS}"
    return {int(one["id"]): int(one["approximate_size"]) for one in (await source.pd_get(path))["regions"] or ()}


async def read_traffic(source: SurveySource) -> dict[str, tuple[RegionTraffic, ...]]:
    """Return the busiest regions. PD visits every region for this, so call it only if a store is under pressure."""
    traffic = {}
    for kind, field in (("write", "written_bytes"), ("read", "read_bytes")):
        regions = (await source.pd_get(f"/regions/{kind}flow?limit={BUSIEST_REGIONS}"))["regions"]
        traffic[kind] = tuple(
            RegionTraffic(int(one["id"]), int(one.get(field, 0)), one.get("leader", {}).get("store_id", 0))
            for one in regions
        )
    return traffic


def _add_store(
    member: SurveyedMember, stores: dict[ObservedStore, StoreRecord], evicted: Collection[int]
) -> SurveyedMember:
    if (store := store_at(stores, member.address)) is None:
        return member
    return replace(member, version=store.version, store=replace(stores[store], is_evicted=store.store_id in evicted))


async def _read_stores(source: SurveySource) -> dict[ObservedStore, StoreRecord]:
    records = {}
    for entry in (await source.pd_get(ALL_STORES))["stores"]:
        store, status = response_parsing.parse_store(entry), entry["status"]
        used = response_parsing.parse_size(status.get("used_size"))
        records[store] = StoreRecord(
            store_id=store.store_id,
            state=store.state,
            labels={label["key"]: label["value"] for label in entry["store"].get("labels") or ()},
            leaders=store.leader_count,
            replicas=store.region_count,
            leader_score=float(status.get("leader_score", 0)),
            region_score=float(status.get("region_score", 0)),
            uptime_s=store.last_heartbeat - entry["store"].get("start_timestamp", store.last_heartbeat),
            last_heartbeat=store.last_heartbeat,
            leader_weight=float(status.get("leader_weight", 1)),
            region_weight=float(status.get("region_weight", 1)),
            slow_score=int(status.get("slow_score", 1)),
            used=used / (store.capacity or math.inf),
            free=store.available / store.capacity if store.capacity else 1.0,
            is_low_on_space=store.is_low_on_space,
            has_few_regions=store.has_few_regions,
            has_room_to_grow=replace(store, used=used).has_room_to_grow,
        )
    return records


async def _read_pd_versions(source: SurveySource) -> dict[str, str]:
    return {one["name"]: one.get("binary_version", "") for one in (await source.pd_get("/members"))["members"]}


async def _read_settings(source: SurveySource) -> dict[str, Any]:
    return dict(dotted_items(await source.pd_get("/config")))


async def _read_schedulers(source: SurveySource) -> tuple[dict[str, bool], Collection[int]]:
    """Return whether each scheduler is paused, and the IDs of the stores whose leaders are evicted."""
    names, paused = await source.pd_get("/schedulers") or (), await source.pd_get("/schedulers?status=paused") or ()
    eviction = await source.pd_get(f"/scheduler-config/{EVICTION}/list") if EVICTION in names else {}
    return {name: name in paused for name in names}, [int(store) for store in eviction.get("store-id-ranges") or ()]


async def _read_paused_checkers(source: SurveySource, survey: Survey) -> tuple[str, ...]:
    names = (*checkers_in_use(survey), MERGE_CHECKER)
    return tuple([name for name in names if (await source.pd_get(f"/checker/{name}"))["paused"]])


async def _read_denying_label_rules(source: SurveySource) -> tuple[str, ...]:
    return tuple(
        rule["id"]
        for rule in await source.region_label_rules()
        if any(one["key"] == "schedule" and one["value"].lower() == "deny" for one in rule["labels"])
    )


async def _read_placement_rules(source: SurveySource) -> tuple[dict[str, Any], ...]:
    """Read only the cluster-wide rules. TiDB and TiFlash can keep thousands more in other groups."""
    return tuple(map(dict, await source.pd_get("/config/rules/group/pd")))


async def _read_safe_points(source: SurveySource) -> tuple[float, dict[str, float]]:
    """Return the age of the GC safe point, and the age of each service's safe point."""
    found, now = await source.pd_get("/gc/safepoint"), source.now()
    services = {
        service["service_id"]: now - physical_ms(service["safe_point"]) / 1000
        for service in found.get("service_gc_safe_points") or ()
        if service["service_id"] != "gc_worker" and service["expired_at"] > now
    }
    return now - physical_ms(found["gc_safe_point"]) / 1000 if found["gc_safe_point"] else math.inf, services


async def _count_short_regions(source: SurveySource, survey: Survey) -> int:
    if survey.have_checks_passed:  # any regions in PD's lists lack only learners
        return 0
    return await source.count_regions("miss-peer") or await source.count_regions("down-peer")
