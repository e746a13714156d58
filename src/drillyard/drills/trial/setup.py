"""Prepare a trial's cluster before the load starts: notices, labels, regions, replica placement and leaders."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import response_parsing
from drillyard.clients.calls import CallFailed
from drillyard.drills.spec.drill import Drill
from drillyard.load.plan import LoadPlan
from drillyard.load.split_keys import split_keys
from drillyard.model.topology import Role
from drillyard.operations import notices
from drillyard.system.waiting import Deadline, poll_until
from drillyard.wire.keys import KEYSPACE_BOUNDS, encode

STEP_TIMEOUT_S = 120.0
HEALTHY_TIMEOUT_S = 90.0  # timeout for the cluster to become healthy after the setup, and again under load
POLL_S = 0.3
ASK_AGAIN_S = 3.0  # PD may have refused or cancelled a scheduling operator
MAX_PLACED_RANGES = 24
STORE_LIMIT = 600  # replica moves per minute; PD's default of 15 assumes 96 MiB regions
# Real PD makes these splits by itself. The setup makes them on emulated servers, so that both have the same regions.
KEYSPACE_SPLIT_KEYS = [encode(bound) for bound in KEYSPACE_BOUNDS]
BALANCE_LIMIT = "schedule.region-schedule-limit"

Placement = Callable[[int], list[int]]  # a region's number -> its stores in order of preference


class TrialAborted(Exception):
    """The trial cannot continue."""


async def set_up(cluster: ClusterAccess, drill: Drill) -> None:
    """Apply the drill's setup to the cluster. Raises `TrialAborted` on failure."""
    setup = drill.setup
    for ago_s, text in setup.notices:
        notices.post(cluster, text, ago_s)
    try:
        stores = {name: store_id for store_id, name in (await cluster.store_names()).items()}
        for name, labels in setup.labels.items():
            await cluster.pd.request("POST", f"/store/{stores[name]}/label", dict(labels))
        if setup.regions > 1:
            await cluster.pd.request("POST", "/stores/limit", {"rate": STORE_LIMIT})
        if label := setup.spread_by:
            await _spread_regions(cluster, drill, {stores[name]: own[label] for name, own in setup.labels.items()})
        elif setup.regions > 1 or setup.leader:
            in_turn = partial(_stores_in_turn, list(stores.values()), stores.get(setup.leader))
            await _create_regions(cluster, drill, in_turn)
    except CallFailed as failed:
        raise TrialAborted(f"cluster setup failed: {failed.text}") from failed
    await ensure_pd_leader(cluster, setup.pd_leader)


async def _create_regions(cluster: ClusterAccess, drill: Drill, stores_of: Placement) -> None:
    keys = _choose_split_keys(cluster, drill.load, drill.setup.regions)
    bounds = KEYSPACE_SPLIT_KEYS if keys else []
    await _split_at(cluster, [*bounds, *choose_range_boundaries(keys, drill.setup.tikv)])
    await _place_regions(cluster, stores_of)
    await _split_at(cluster, keys)


async def _spread_regions(cluster: ClusterAccess, drill: Drill, zones: Mapping[int, str]) -> None:
    """Give each region one replica per zone. PD must not balance meanwhile, because it does not know the zones yet."""
    limit = await cluster.pd.setting(BALANCE_LIMIT)
    await cluster.pd.change_setting(BALANCE_LIMIT, 0)
    await _create_regions(cluster, drill, partial(_stores_across_zones, zones))
    for setting in ("replication.location-labels", "replication.isolation-level"):
        await cluster.pd.change_setting(setting, drill.setup.spread_by)
    await cluster.pd.change_setting(BALANCE_LIMIT, limit)


async def ensure_pd_leader(cluster: ClusterAccess, member: str) -> None:
    """Make `member` the PD leader, or do nothing if it is "". Raises `TrialAborted` on timeout."""

    async def is_leader() -> bool:
        if await cluster.pd.leader() == member:
            return True
        await cluster.pd.transfer_leader(member)
        return False

    if member:
        await _retry_until_done(cluster, is_leader, f"{member} did not become PD's leader", poll_s=2.0)


async def split_regions(cluster: ClusterAccess, load: LoadPlan, count: int) -> None:
    """Split the load's keys evenly into `count` regions. Raises `TrialAborted` on timeout."""
    await _split_at(cluster, _choose_split_keys(cluster, load, count))


def _choose_split_keys(cluster: ClusterAccess, load: LoadPlan, count: int) -> list[bytes]:
    config = cluster.deployment.topology.of_role(Role.TIKV)[0].config
    return split_keys(load, count, has_keyspaces=config.get("storage.api-version") == 2) if count > 1 else []


def choose_range_boundaries(keys: list[bytes], stores: int) -> list[bytes]:
    """Choose the split keys that are applied before the replicas are placed.

    Moving a region costs far more than splitting it. If there are many regions, ranges of adjacent regions are
    therefore placed first and split afterwards. Each store gets as many regions as if they were placed one by one.
    """
    regions, ranges = len(keys) + 1, max(1, MAX_PLACED_RANGES // stores) * stores
    if regions <= max(MAX_PLACED_RANGES, ranges):
        return keys
    length, longer_ranges = divmod(regions, ranges)
    return [keys[number * length + min(number, longer_ranges) - 1] for number in range(1, ranges)]


async def _split_at(cluster: ClusterAccess, keys: list[bytes]) -> None:
    wanted = set(keys)

    async def is_split() -> bool:
        regions = await _list_regions(cluster)
        missing = sorted(wanted - {bytes.fromhex(one["start_key"]) for one in regions})
        for region in regions:
            start, end = bytes.fromhex(region["start_key"]), bytes.fromhex(region["end_key"])
            if inside := [key.hex() for key in missing if start < key and (not end or key < end)]:
                await _add_scheduling_operator(cluster, region["id"], "split-region", policy="usekey", keys=inside)
        return not missing

    await _retry_until_done(cluster, is_split, "the regions were not split")


def _stores_in_turn(stores: Sequence[int], leader: int | None, number: int) -> list[int]:
    """Distribute replicas and leaders round-robin."""
    first = leader or stores[number % len(stores)]
    others = [store for store in (*stores, *stores)[number % len(stores) :] if store != first]
    return [first, *others]


def _stores_across_zones(zones: Mapping[int, str], number: int) -> list[int]:
    """Let the stores lead in turn, and add the least used store of every other zone."""
    stores, used, chosen = list(zones), Counter[int](), list[int]()
    for region in range(number + 1):
        chosen = [stores[region % len(stores)]]
        for zone in sorted(set(zones.values()) - {zones[chosen[0]]}):
            chosen.append(min((store for store in stores if zones[store] == zone), key=used.__getitem__))
        used.update(chosen[1:])
    return chosen


async def _place_regions(cluster: ClusterAccess, stores_of: Placement) -> None:
    """Move each region to the stores for its number, of which the first leads. PD may move it afterwards."""
    replicas, placed = await cluster.pd.max_replicas(), set[int]()
    stores_of, asked_at = cache(stores_of), dict[tuple[int, str], float]()

    async def ask(region_id: int, name: str, **more: object) -> None:
        if (now := cluster.clock.monotonic()) - asked_at.get((region_id, name), -math.inf) >= ASK_AGAIN_S:
            asked_at[region_id, name] = now
            await _add_scheduling_operator(cluster, region_id, name, **more)

    async def is_placed() -> bool:
        listed = sorted(await _list_regions(cluster), key=_is_beside_the_load)
        regions = [response_parsing.parse_region(one) for one in listed]
        for number, region in enumerate(regions):
            first, *_ = wanted = stores_of(number)[:replicas]
            if region.region_id in placed:
                continue
            if {peer.store_id for peer in region.peers} != set(wanted):
                await ask(region.region_id, "transfer-region", to_store_ids=wanted, peer_roles=["voter"] * len(wanted))
            elif region.leader_store != first:
                await ask(region.region_id, "transfer-leader", to_store_id=first)
            else:
                placed.add(region.region_id)
        return all(region.region_id in placed for region in regions)

    await _retry_until_done(cluster, is_placed, "the regions were not moved to their assigned stores")


def _is_beside_the_load(region: Any) -> bool:
    """True for the regions that the keyspace bounds add. They are placed last, so that the load is spread evenly."""
    return all(bytes.fromhex(region[end]) in (b"", *KEYSPACE_SPLIT_KEYS) for end in ("start_key", "end_key"))


async def _list_regions(cluster: ClusterAccess) -> list[Any]:
    return await cluster.pd.regions(await cluster.pd.region_count() + 1)


async def _add_scheduling_operator(cluster: ClusterAccess, region_id: int, name: str, **more: object) -> None:
    with suppress(CallFailed):  # the scheduling operator from the previous attempt may still be running
        await cluster.pd.request("POST", "/operators", {"name": name, "region_id": region_id, **more})


async def _retry_until_done(
    cluster: ClusterAccess, is_done: Callable[[], Awaitable[bool]], problem: str, poll_s: float = POLL_S
) -> None:
    async def check() -> bool | None:
        with suppress(CallFailed):
            return await is_done() or None
        return None

    if not await poll_until(check, Deadline.after(cluster.clock, STEP_TIMEOUT_S), poll_s=poll_s):
        raise TrialAborted(f"{problem} within {STEP_TIMEOUT_S:.0f} s")
