"""Read what `judge.causes.concerns` needs. Nothing is written, and all of it together takes at most two seconds."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import bodies
from drillyard.clients.pd_api import EVICTION
from drillyard.clients.timestamps import physical_ms
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import dotted
from drillyard.judge.causes.cause import Cause
from drillyard.judge.causes.concerns import Survey, SurveyedStore, concerns_of
from drillyard.judge.metric_pages import samples, values_of
from drillyard.model.deployment import name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import store_at
from drillyard.model.topology import Role
from drillyard.runtimes.trials import is_in_trial
from drillyard.watch.metric_history import MOST_SCRAPED

WITHIN_S = 2.0
CHECKS = ("miss-peer", "down-peer", "empty-region")
BUSIEST = 16


async def concerns(cluster: ClusterAccess) -> tuple[Cause, ...]:
    """None during a trial, while PD does not answer, and where only a relay reaches the members."""
    deployment = await cluster.refresh()
    is_hidden = is_in_trial(deployment.directory) or not any(pd.running for pd in deployment.of_role(Role.PD))
    if is_hidden or await cluster.cheap_reach() is None:
        return ()
    await cluster.connect()
    pd, stores = cluster.pd, deployment.of_role(Role.TIKV)
    asked: dict[str, Awaitable[Any]] = {
        "stores": pd.read_quickly("/stores"),
        "config": pd.read_quickly("/config"),
        "gc": pd.read_quickly("/gc/safepoint"),
        "written": pd.read_quickly(f"/regions/writeflow?limit={BUSIEST}"),
        "schedulers": pd.schedulers(),
        **{check: pd.region_check(check, 0) for check in CHECKS},
        **{one.name: _metrics(cluster, one) for one in stores[:MOST_SCRAPED] if one.running and not one.paused},
    }
    found = dict(zip(asked, await asyncio.gather(*map(_answer, asked.values())), strict=True))
    with suppress(DrillyardError, LookupError, TypeError, ValueError, AttributeError):  # no PD answers like that
        return concerns_of(_survey(cluster, found))
    return ()


async def _answer(question: Awaitable[Any]) -> Any:
    with suppress(DrillyardError, TimeoutError):
        async with asyncio.timeout(WITHIN_S):
            return await question


async def _metrics(cluster: ClusterAccess, store: DeployedMember) -> str:
    return (await cluster.ask(store, "GET", "/metrics")).body.decode(errors="replace")


def _level0_files(page: str) -> int:
    levels = samples(page, "tikv_engine_num_files_at_level")
    return int(max((value for series, value in levels if 'level="0"' in series), default=0))


def _survey(cluster: ClusterAccess, found: dict[str, Any]) -> Survey:
    entries = {bodies.store(entry): entry for entry in (found["stores"] or {}).get("stores") or ()}
    evicted = {one.store_id for one in found["schedulers"] or () if one.name == EVICTION}
    stores = []
    for member in cluster.deployment.of_role(Role.TIKV):
        if (store := store_at(entries, member.address)) is not None:
            meta, status = entries[store]["store"], entries[store]["status"]
            stores.append(
                SurveyedStore(
                    member.name,
                    store.state == "Up",
                    {one["key"]: one["value"] for one in meta.get("labels") or ()},
                    store.leader_count,
                    status.get("leader_weight", 1.0),
                    status.get("slow_score", 1),
                    bodies.size(status.get("used_size", "0B")) / (store.capacity or 1),
                    store.available / store.capacity if store.capacity else 1.0,
                    store.store_id in evicted,
                    _level0_files(page := found.get(member.name) or ""),
                    any(values_of(page, "tikv_txn_command_throttle_time_total")),
                )
            )
    missing, down, small = (found[check].count if found[check] else 0 for check in CHECKS)
    gc, now = found["gc"], cluster.clock.now()
    services = (one for one in (gc or {}).get("service_gc_safe_points") or () if one["service_id"] != "gc_worker")
    return Survey(
        tuple(stores),
        dict(dotted(found["config"] or {})),
        max(missing, down),
        small,
        tuple((one["id"], one.get("written_bytes", 0)) for one in (found["written"] or {}).get("regions") or ()),
        gc and bool(gc["gc_safe_point"]),
        {one["service_id"]: now - physical_ms(one["safe_point"]) / 1000 for one in services if one["expired_at"] > now},
        name_option(cluster.name),
    )
