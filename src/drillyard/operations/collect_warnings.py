"""Collect the data for `health.causes.warning_rules`. The queries are read-only and time out after two seconds."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import response_parsing
from drillyard.clients.pd_api import EVICTION
from drillyard.clients.timestamps import physical_ms
from drillyard.errors import DrillyardError
from drillyard.health.causes.cause import Cause
from drillyard.health.causes.exit_diagnosis import find_rejected_store_id
from drillyard.health.causes.warning_rules import (
    OLD_TRANSACTION_S,
    SurveyedStore,
    SurveyedTransaction,
    WarningRuleInput,
    find_warnings,
)
from drillyard.health.exits import ExitedMember
from drillyard.health.metric_scrapes import metric_values, parse_samples
from drillyard.inputs.documents import dotted_items
from drillyard.model.deployment import TidbPresence, format_name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import store_at
from drillyard.model.topology import Role
from drillyard.operations.explain_failure import fetch_log_tails
from drillyard.runtimes.data_dirs import list_data_dirs
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.watch.metric_history import MAX_SCRAPED_MEMBERS

QUERY_TIMEOUT_S = 2.0
CHECKS = ("miss-peer", "down-peer", "empty-region")
HOT_REGION_LIMIT = 16
MAX_LOCK_SCAN_REGIONS = 128  # skip the lock scan on clusters with more regions than this


async def collect_warnings(cluster: ClusterAccess) -> tuple[Cause, ...]:
    """Return the cluster's warnings.

    The result is empty during a trial, while PD is unavailable, or if the members are reachable only through a relay.
    """
    deployment = await cluster.refresh()
    is_hidden = is_in_trial(deployment.directory) or not any(pd.running for pd in deployment.members_with_role(Role.PD))
    if is_hidden or await cluster.connect_without_relay() is None:
        return ()
    await cluster.connect()
    pd, stores = cluster.pd, deployment.members_with_role(Role.TIKV)
    asked: dict[str, Awaitable[Any]] = {
        "stores": pd.read_from_any_member("/stores"),
        "config": pd.read_from_any_member("/config"),
        "gc": pd.read_from_any_member("/gc/safepoint"),
        "written": pd.read_from_any_member(f"/regions/writeflow?limit={HOT_REGION_LIMIT}"),
        "schedulers": pd.schedulers(),
        "transactions": _find_old_transactions(cluster),
        "refused": _find_rejected_stores(cluster),
        **{check: pd.count_regions_in_check(check, 0) for check in CHECKS},
        **{
            member.name: _fetch_metrics(cluster, member)
            for member in stores[:MAX_SCRAPED_MEMBERS]
            if member.running and not member.paused
        },
    }
    found = dict(zip(asked, await asyncio.gather(*map(_result_or_none, asked.values())), strict=True))
    with suppress(DrillyardError, LookupError, TypeError, ValueError, AttributeError):  # malformed response from PD
        return find_warnings(_build_survey(cluster, found))
    return ()


async def _result_or_none(question: Awaitable[Any]) -> Any:
    with suppress(DrillyardError, TimeoutError):
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            return await question


async def _fetch_metrics(cluster: ClusterAccess, store: DeployedMember) -> str:
    return (await cluster.ask(store, "GET", "/metrics")).body.decode(errors="replace")


async def _find_old_transactions(cluster: ClusterAccess) -> tuple[SurveyedTransaction, ...]:
    """Find the transactions that hold old locks.

    This requires scanning every region. The scan is therefore skipped on large clusters, on attached clusters, and
    while any member is unavailable.
    """
    deployment = cluster.deployment
    is_whole = all(member.running and not member.paused for member in deployment.members)
    if deployment.is_attached or not is_whole or await cluster.pd.region_count() > MAX_LOCK_SCAN_REGIONS:
        return ()
    from drillyard.clients.old_locks import find_old_locks

    async with cluster.txn_client(QUERY_TIMEOUT_S) as client:
        locks = await find_old_locks(client, OLD_TRANSACTION_S)
        now_ms = physical_ms(await client.timestamps.get(client.new_deadline()))
    ttls: dict[int, list[float]] = defaultdict(list)
    for lock in locks:
        ttls[lock.lock_version].append(lock.lock_ttl / 1000)
    return tuple(SurveyedTransaction((now_ms - physical_ms(start)) / 1000, tuple(own)) for start, own in ttls.items())


async def _find_rejected_stores(cluster: ClusterAccess) -> dict[str, str]:
    """Find the stores that exited because PD has a different store ID registered at their address.

    The result maps each member name to a non-empty directory that may hold the member's old data, or to "" if there
    is no such directory.
    """
    deployment, found = cluster.deployment, {}
    for store in deployment.members_with_role(Role.TIKV):
        if store.running or not store.files or store.exit is None or store.exit.asked:
            continue
        if find_rejected_store_id(ExitedMember(store, (await fetch_log_tails(cluster, store, 0.0)).lines)) is not None:
            others = (path for path in list_data_dirs(deployment, store.name) if path != store.data_dir)
            paths = (path.relative_to(deployment.directory) for path in others if any(path.iterdir()))
            found[store.name] = str(next(paths, ""))
    return found


def _level0_files(page: str) -> int:
    levels = parse_samples(page, "tikv_engine_num_files_at_level")
    return int(max((value for series, value in levels if 'level="0"' in series), default=0))


def _build_survey(cluster: ClusterAccess, found: dict[str, Any]) -> WarningRuleInput:
    entries = {response_parsing.parse_store(entry): entry for entry in (found["stores"] or {}).get("stores") or ()}
    evicted = {one.store_id for one in found["schedulers"] or () if one.name == EVICTION}
    stores = []
    for member in cluster.deployment.members_with_role(Role.TIKV):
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
                    response_parsing.parse_size(status.get("used_size", "0B")) / (store.capacity or 1),
                    store.available / store.capacity if store.capacity else 1.0,
                    store.store_id in evicted,
                    _level0_files(page := found.get(member.name) or ""),
                    any(metric_values(page, "tikv_txn_command_throttle_time_total")),
                )
            )
    missing, down, small = (found[check].count if found[check] else 0 for check in CHECKS)
    gc, now = found["gc"], cluster.clock.now()
    services = (one for one in (gc or {}).get("service_gc_safe_points") or () if one["service_id"] != "gc_worker")
    return WarningRuleInput(
        tuple(stores),
        dict(dotted_items(found["config"] or {})),
        max(missing, down),
        small,
        tuple((one["id"], one.get("written_bytes", 0)) for one in (found["written"] or {}).get("regions") or ()),
        gc and bool(gc["gc_safe_point"]),
        {
            service["service_id"]: now - physical_ms(service["safe_point"]) / 1000
            for service in services
            if service["expired_at"] > now
        },
        format_name_option(cluster.name),
        found["transactions"] or (),
        found["refused"] or {},
        cluster.deployment.tidb is TidbPresence.PRESENT,
    )
