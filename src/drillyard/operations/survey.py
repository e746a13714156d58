"""Collect the data for `health.causes.warning_rules`. The queries are read-only and time out after two seconds."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import bodies
from drillyard.clients.pd_api import EVICTION
from drillyard.clients.timestamps import physical_ms
from drillyard.errors import DrillyardError
from drillyard.health.causes.cause import Cause
from drillyard.health.causes.exit_diagnosis import refused_store_id
from drillyard.health.causes.warning_rules import OLD_S, Survey, SurveyedStore, SurveyedTransaction, concerns_of
from drillyard.health.exits import EndedMember
from drillyard.health.metric_pages import samples, values_of
from drillyard.inputs.documents import dotted
from drillyard.model.deployment import TidbPresence, name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import store_at
from drillyard.model.topology import Role
from drillyard.operations.explain import last_words
from drillyard.runtimes.data_dirs import directories_of
from drillyard.runtimes.trials import is_in_trial
from drillyard.watch.metric_history import MOST_SCRAPED

WITHIN_S = 2.0
CHECKS = ("miss-peer", "down-peer", "empty-region")
BUSIEST = 16
MOST_SEARCHED = 128  # skip the lock scan on clusters with more regions than this


async def concerns(cluster: ClusterAccess) -> tuple[Cause, ...]:
    """Return the cluster's warnings.

    The result is empty during a trial, while PD is unavailable, or if the members are reachable only through a relay.
    """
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
        "transactions": _transactions(cluster),
        "refused": _refused(cluster),
        **{check: pd.region_check(check, 0) for check in CHECKS},
        **{one.name: _metrics(cluster, one) for one in stores[:MOST_SCRAPED] if one.running and not one.paused},
    }
    found = dict(zip(asked, await asyncio.gather(*map(_answer, asked.values())), strict=True))
    with suppress(DrillyardError, LookupError, TypeError, ValueError, AttributeError):  # malformed response from PD
        return concerns_of(_survey(cluster, found))
    return ()


async def _answer(question: Awaitable[Any]) -> Any:
    with suppress(DrillyardError, TimeoutError):
        async with asyncio.timeout(WITHIN_S):
            return await question


async def _metrics(cluster: ClusterAccess, store: DeployedMember) -> str:
    return (await cluster.ask(store, "GET", "/metrics")).body.decode(errors="replace")


async def _transactions(cluster: ClusterAccess) -> tuple[SurveyedTransaction, ...]:
    """Find the transactions that hold old locks.

    The scan queries every region, so it is skipped if the cluster is large or attached, or if any member is
    unavailable.
    """
    deployment = cluster.deployment
    is_whole = all(one.running and not one.paused for one in deployment.members)
    if deployment.is_attached or not is_whole or await cluster.pd.region_count() > MOST_SEARCHED:
        return ()
    from drillyard.clients.old_locks import old_locks

    async with cluster.transactions(WITHIN_S) as client:
        locks = await old_locks(client, OLD_S)
        now_ms = physical_ms(await client.timestamps.get(client.until()))
    ttls: dict[int, list[float]] = defaultdict(list)
    for lock in locks:
        ttls[lock.lock_version].append(lock.lock_ttl / 1000)
    return tuple(SurveyedTransaction((now_ms - physical_ms(start)) / 1000, tuple(own)) for start, own in ttls.items())


async def _refused(cluster: ClusterAccess) -> dict[str, str]:
    """Find the stores that exited because PD has a different store ID registered at their address.

    Each store's name maps to another non-empty data directory of the same member, or to "" if there is none.
    """
    deployment, found = cluster.deployment, {}
    for store in deployment.of_role(Role.TIKV):
        if store.running or not store.files or store.exit is None or store.exit.asked:
            continue
        if refused_store_id(EndedMember(store, (await last_words(cluster, store, 0.0)).lines)) is not None:
            others = (path for path in directories_of(deployment, store.name) if path != store.data_dir)
            paths = (path.relative_to(deployment.directory) for path in others if any(path.iterdir()))
            found[store.name] = str(next(paths, ""))
    return found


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
        found["transactions"] or (),
        found["refused"] or {},
        cluster.deployment.tidb is TidbPresence.PRESENT,
    )
