"""Read the state of a trial's cluster and report what changed.

`model/state/keys.py` says from which part of the cluster each key is read, and when. Watched keys are those that the
drill refers to. If a query fails, the affected keys keep their previous values.

The tape records the initial values of members, stores, leaders and watched keys, and after that only changes.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote

from drillyard.access import ClusterAccess
from drillyard.clients import response_parsing
from drillyard.clients.pd_requests import KEYSPACES, RESOURCES
from drillyard.clients.timestamps import physical_ms
from drillyard.drills.grading.states import ABSENT
from drillyard.errors import DrillyardError
from drillyard.health.report import member_state_name
from drillyard.inputs.documents import dotted_items
from drillyard.model.member import DeployedMember
from drillyard.model.observation import store_at
from drillyard.model.pd_settings import REDUNDANCY_REDUCING_VALUES
from drillyard.model.state import keys
from drillyard.model.state.entry import StateKey, StatePart, When
from drillyard.model.state.lookup import find_entry, parts_read
from drillyard.model.tape import StateEvent
from drillyard.model.topology import Role
from drillyard.operations.job_files import read_jobs
from drillyard.operations.operator_view.settings import name_for_operator
from drillyard.wire import pdpb
from drillyard.wire.services import PD

POLL_TIMEOUT_S, FULL_READ_TIMEOUT_S = 3.0, 8.0
PD_MEMBER_TIMEOUT_S = 0.5  # short, so that an unreachable member does not hold up the alert
WATCHED_EVERY = 3  # watched settings are read on every third poll
_POLLED_PARTS, _FULL_READ_PARTS = parts_read(When.EVERY_POLL), parts_read(When.FULL_READ)
_PARTS_RECORDED_AT_START = (StatePart.MEMBERS, StatePart.STORES, StatePart.PD_MEMBERS)
_SECTIONS = (
    "schedule",
    "replication",
    "pd-server",
    "label-property",
    "replication-mode",
    "keyspace",
    "cluster-version",
)
# Settings that PD changes by itself. PD 8.1 changes `flow-round-by-*` when a new PD leader is elected.
_PD_MANAGED_SETTINGS = (
    "schedule.schedulers-",
    "schedule.store-limit.",
    "pd-server.dashboard-address",
    "pd-server.flow-round-by-",
)
_PD_MEMBER_SETTINGS = {  # settings that each PD member has for itself: name in its file -> name in its API
    **{name: name for name in ("log.level", "lease", "quota-backend-bytes", "max-request-bytes")},
    "tick-interval": "TickInterval",
    "election-interval": "ElectionInterval",
}
_CLUSTER_VERSION, _NO_VERSION = keys.PD_CONFIG.of("cluster-version"), "0.0.0"
_BALANCERS = {"balance-leader-scheduler", "balance-hot-region-scheduler"}  # schedulers with tunable settings
_CHECKERS = ("learner", "replica", "rule", "split", "merge", "joint-state")
# Keys that the grader needs even if they never change.
_ALWAYS_RECORDED_KEYS = (keys.MAX_REPLICAS, *map(keys.PD_CONFIG.of, REDUNDANCY_REDUCING_VALUES))
_to_sorted_json = json.JSONEncoder(sort_keys=True).encode

Part = dict[str, str]
PartReader = Callable[[], Awaitable[Part]]


class StateReader:
    def __init__(self, cluster: ClusterAccess, watched: Collection[str] = ()) -> None:
        self._cluster = cluster
        self._watched = sorted(watched)
        self._watched_entries = {key: found for key in self._watched if (found := find_entry(key))}
        self._watched_parts = {
            names[0] if entry.part is StatePart.MEMBER_CONFIG else entry.part
            for entry, names in self._watched_entries.values()
            if entry.when is When.FULL_READ
        }
        self._readings = 0
        self._parts: dict[str, Part] = {}  # by `StatePart`, or by member for a member's own settings
        self._names: dict[int, str] = {}  # store ID -> member name
        self._store_configs: dict[str, tuple[bytes, Part]] = {}  # member name -> its last response, and the result
        self._has_cluster_version = False
        self._reading = asyncio.Lock()

    async def read_changes(self, *, is_whole: bool = False, by_drill: bool = False) -> StateEvent | None:
        """Return the changes since the last call, or None. Raises NoSuchDeployment if the cluster is gone."""
        async with self._reading:
            members = (await self._cluster.refresh()).members
            found = self._read_deployment(members)
            found |= await _read_parts(self._polled_readers(), POLL_TIMEOUT_S)
            self._readings += 1
            if is_whole:
                found |= await _read_parts(self._setting_readers(members), FULL_READ_TIMEOUT_S)
            elif self._readings % WATCHED_EVERY == 0:
                readers = self._setting_readers(members)
                found |= await _read_parts(
                    {name: readers[name] for name in readers if name in self._watched_parts}, POLL_TIMEOUT_S
                )
            return self._update_and_diff(found, by_drill)

    def _polled_readers(self) -> dict[str, PartReader]:
        parts = [*_POLLED_PARTS, StatePart.PD_QUERIES] if self._watched else _POLLED_PARTS
        return {part: partial(_PD_READERS[part], self) for part in parts if part in _PD_READERS}

    def _setting_readers(self, members: Sequence[DeployedMember]) -> dict[str, PartReader]:
        readers: dict[str, PartReader] = {
            part: partial(_PD_READERS[part], self) for part in _FULL_READ_PARTS if part in _PD_READERS
        }
        read_own = {Role.TIKV: self._read_store_config, Role.PD: self._read_pd_member_config}
        running = (member for member in members if member.running and not member.paused)
        return readers | {member.name: partial(read_own[member.role], member) for member in running}

    def _update_and_diff(self, found: Mapping[str, Part], by_drill: bool) -> StateEvent | None:
        now: Part = {}
        was: Part = {}
        for name, part in found.items():
            before, self._parts[name] = self._parts.get(name), part
            if before is None:
                now |= {
                    key: value
                    for key, value in part.items()
                    if name in _PARTS_RECORDED_AT_START or key in (*_ALWAYS_RECORDED_KEYS, *self._watched)
                }
                continue
            for key in sorted(before.keys() | part.keys()) if part != before else ():
                if before.get(key) != part.get(key):
                    was[key], now[key] = before.get(key, ABSENT), part.get(key, ABSENT)
        return StateEvent(now=now, was=was, by_drill=by_drill) if now else None

    def store_name(self, store_id: int) -> str:
        return self._names.get(store_id, f"store-{store_id}")

    def _read_deployment(self, members: Sequence[DeployedMember]) -> dict[str, Part]:
        """Read the parts that need no request."""
        found: dict[str, Part] = {
            StatePart.MEMBERS: {keys.MEMBER.of(member.name): member_state_name(member) for member in members},
            StatePart.CONFIG_FILES: {
                keys.CONFIG_FILE.of(member.name, name_for_operator(setting)): _to_state_value(value)
                for member in self._cluster.deployment.topology.members
                for setting, value in member.config.items()
            },
        }
        if jobs := read_jobs(self._cluster).jobs:
            found[StatePart.JOBS] = {
                keys.JOB_SETTING.of(name, setting): _to_state_value(value)
                for name, job in jobs.items()
                for setting, value in job.settings.items()
            }
        if keys.STARTS.key in self._watched:
            found[StatePart.STARTS] = {keys.STARTS.key: str(sum(member.starts for member in members))}
        return found

    async def _read_watched_facts(self) -> Part:
        return {
            key: str(await self._query_fact(entry, *names))
            for key, (entry, names) in self._watched_entries.items()
            if entry.part is StatePart.PD_QUERIES
        }

    async def _query_fact(self, entry: StateKey, name: str = "") -> object:
        pd = self._cluster.pd
        match entry:
            case keys.REGION_CHECK:
                return (await pd.regions_in_check(quote(name, safe=""))).count
            case keys.REGION_COUNT:
                return await pd.region_count()
            case keys.REGION_OF:
                return response_parsing.parse_region(await pd.request("GET", f"/region/key/{quote(name)}")).region_id
            case keys.GC_AGE:
                safe_point = response_parsing.required_field(await pd.request("GET", "/gc/safepoint"), "gc_safe_point")
                return max(0, int(self._cluster.clock.now() - physical_ms(safe_point) / 1000)) // 60
            case keys.CLUSTER_ID:
                return self._cluster.cluster_id
            case keys.NEW_IDS:
                return "unused" if await self._is_next_id_unused() else "used"
            case keys.SPREAD_BY:
                rule = await pd.request("GET", "/config/rule/pd/default")
                labels = response_parsing.optional_field(rule, "location_labels") or ()
                is_usable = response_parsing.optional_field(rule, "isolation_level") in (None, "", name)
                return "yes" if name in labels and is_usable else "no"
            case keys.MAJORITY:
                return await self._count_colocated_majorities(name)
        raise NotImplementedError(f"no query reads {entry.pattern}")

    async def _is_next_id_unused(self) -> bool:
        pd = self._cluster.pd
        regions = await pd.regions(await pd.region_count() + 1)
        highest = max((one["id"] for region in regions for one in (region, *region["peers"])), default=0)
        async with self._cluster.txn_client() as client:
            return bool((await client.requests.pd.call(PD.AllocID, pdpb.AllocIDRequest())).id > highest)

    async def _count_colocated_majorities(self, label: str) -> int:
        """Count the regions whose replica majority is in one failure domain, such as one zone if `label` is "zone"."""
        pd = self._cluster.pd
        stores = (
            one["store"]
            for one in response_parsing.as_list(
                response_parsing.required_field(await pd.request("GET", "/stores"), "stores")
            )
        )
        values = {
            store["id"]: own["value"] for store in stores for own in store.get("labels") or () if own["key"] == label
        }
        count = 0
        for region in map(response_parsing.parse_region, await pd.regions(await pd.region_count() + 1)):
            shares = Counter(values.get(peer.store_id, peer.store_id) for peer in region.peers)
            count += 2 * max(shares.values(), default=0) > len(region.peers)
        return count

    async def _read_stores(self) -> Part:
        listed = await self._cluster.pd.request("GET", "/stores?state=0&state=1&state=2")
        entries = {
            response_parsing.parse_store(entry): entry
            for entry in response_parsing.as_list(response_parsing.required_field(listed, "stores"))
        }
        found = {keys.STORES_UP.key: str(sum(store.state == "Up" for store in entries))}
        sizes = [entry["status"].get("region_size", 0) for store, entry in entries.items() if store.state == "Up"]
        if keys.SIZE_GAP.key in self._watched and sizes:
            found[keys.SIZE_GAP.key] = str(max(sizes) - min(sizes))
        for member in self._cluster.deployment.members_with_role(Role.TIKV):
            if (store := store_at(tuple(entries), member.address)) is None:
                continue
            name, meta, status = member.name, entries[store]["store"], entries[store]["status"]
            self._names[store.store_id] = name
            labels = sorted(f"{one['key']}={one['value']}" for one in meta.get("labels") or ())
            state = "Tombstone" if store.is_tombstone else "Offline" if meta.get("state") else "Up"
            found |= {
                keys.STORE_ID.of(name): str(store.store_id),
                keys.STORE_STATE.of(name): state,
                keys.STORE_LABELS.of(name): ",".join(labels) or "none",
                keys.LEADER_WEIGHT.of(name): _to_state_value(status.get("leader_weight", 0)),
                keys.REGION_WEIGHT.of(name): _to_state_value(status.get("region_weight", 0)),
                keys.STORE_STATUS.of(name): store.state,
                # PD no longer updates the counts of a tombstone.
                keys.LEADERS.of(name): str(0 if store.is_tombstone else store.leader_count),
                keys.REGIONS.of(name): str(0 if store.is_tombstone else store.region_count),
            }
            if keys.ZONE.of(name) in self._watched:
                found[keys.ZONE.of(name)] = dict(one.split("=", 1) for one in labels).get("zone", ABSENT)
            if keys.FREE_SPACE.of(name) in self._watched and store.capacity:
                found[keys.FREE_SPACE.of(name)] = str(100 * store.available // store.capacity)
        return found

    async def _read_pd_members(self) -> Part:
        listed = await self._cluster.pd.request("GET", "/members")
        members = response_parsing.as_list(response_parsing.required_field(listed, "members"))
        found = {
            keys.PD_MEMBER.of(member.get("name")): f"priority {member.get('leader_priority', 0)}" for member in members
        }
        found |= {keys.PD_ID.of(member.get("name")): str(member.get("member_id")) for member in members}
        return found | {
            keys.PD_LEADER.key: str(response_parsing.optional_field(listed.get("leader"), "name") or ABSENT)
        }

    async def _read_pd_config(self) -> Part:
        config = await self._cluster.pd.config()
        settings = dict(_flatten({name: config[name] for name in _SECTIONS if name in config}))
        found = {
            keys.PD_CONFIG.of(key): value for key, value in settings.items() if not key.startswith(_PD_MANAGED_SETTINGS)
        }
        self._ignore_first_cluster_version(found.get(_CLUSTER_VERSION, _NO_VERSION))
        for store_id, limits in (config["schedule"].get("store-limit") or {}).items():
            if int(store_id) in self._names:
                found[keys.STORE_LIMIT.of(self.store_name(int(store_id)))] = _to_state_value(limits)
        return found

    def _ignore_first_cluster_version(self, version: str) -> None:
        """Real PD can report no version long after the stores have started. Setting it is then PD's own change."""
        if version != _NO_VERSION and not self._has_cluster_version:
            self._has_cluster_version = True
            self._parts.get(StatePart.PD_CONFIG, {})[_CLUSTER_VERSION] = version

    async def _read_temporary_settings(self) -> Part:
        return {
            keys.TEMPORARY_CONFIG.of(name): value for name, value in (await self._cluster.temporary_settings()).items()
        }

    async def _read_schedulers(self) -> Part:
        pd = self._cluster.pd
        listed, paused = await pd.schedulers(), await pd.request("GET", "/schedulers?status=paused") or ()
        return {self._scheduler_key(one.name, one.store_id): "paused" if one.name in paused else "on" for one in listed}

    def _scheduler_key(self, name: str, store_id: int | None) -> str:
        return keys.STORE_SCHEDULER.of(name, self.store_name(store_id)) if store_id else keys.SCHEDULER.of(name)

    async def _read_checkers(self) -> Part:
        pd = self._cluster.pd
        paused = {
            name: response_parsing.required_field(await pd.request("GET", f"/checker/{name}"), "paused")
            for name in _CHECKERS
        }
        return {keys.CHECKER.of(name): "paused" if is_paused else "on" for name, is_paused in paused.items()}

    async def _read_rules(self) -> Part:
        pd, found = self._cluster.pd, dict[str, str]()
        if str(await pd.setting("replication.enable-placement-rules")).lower() == "true":
            for rule in response_parsing.as_list(await pd.request("GET", "/config/rules")):
                kept = {key: value for key, value in rule.items() if key not in ("version", "create_timestamp")}
                found[keys.RULE.of(rule["group_id"], rule["id"])] = _to_state_value(kept)
            for group in response_parsing.as_list(await pd.request("GET", "/config/rule_groups")):
                if len(group) > 1:  # skip implicit groups, which PD lists with only an ID
                    found[keys.RULE_GROUP.of(group["id"])] = _to_state_value(group)
        for rule in response_parsing.as_list(await pd.request("GET", "/config/region-label/rules")):
            found[keys.REGION_LABEL.of(rule["id"])] = _to_state_value(rule)
        return found

    async def _read_balancer_settings(self) -> Part:
        """Read the balance schedulers' settings.

        Other schedulers only have a store list, which `_read_schedulers` reads.
        """
        pd, found = self._cluster.pd, dict[str, str]()
        for name in sorted({entry.name for entry in await pd.schedulers()} & _BALANCERS):
            settings = _flatten(await pd.request("GET", f"/scheduler-config/{name}/list"))
            found |= {keys.SCHEDULER_CONFIG.of(name, setting): value for setting, value in settings}
        return found

    async def _read_safe_points(self) -> Part:
        listed = await self._cluster.pd.request("GET", "/gc/safepoint")
        services = response_parsing.as_list(response_parsing.required_field(listed, "service_gc_safe_points") or [])
        found = {
            keys.SERVICE_SAFE_POINT.of(service["service_id"]): _to_state_value(service["safe_point"])
            for service in services
            if service["safe_point"]
        }
        found[keys.GC_SAFE_POINT.key] = _to_state_value(response_parsing.required_field(listed, "gc_safe_point"))
        return found

    async def _read_resource_groups(self) -> Part:
        pd = self._cluster.pd
        groups = response_parsing.as_list(await pd.request("GET", f"{RESOURCES}/groups"))
        settings = {keys.RESOURCE_GROUP.of(one["name"], key): value for one in groups for key, value in _flatten(one)}
        controller = _flatten(await pd.request("GET", f"{RESOURCES}/controller"))
        settings |= {keys.RESOURCE_CONTROLLER.of(key): value for key, value in controller}
        return {key: value for key, value in settings.items() if ".state." not in key}  # skip live token counts

    async def _read_keyspaces(self) -> Part:
        listed = response_parsing.as_list(
            response_parsing.required_field(await self._cluster.pd.request("GET", KEYSPACES), "keyspaces")
        )
        found: Part = {}
        for keyspace in listed:
            name, config = keyspace["name"], keyspace.get("config") or {}
            found[keys.KEYSPACE_STATE.of(name)] = _to_state_value(keyspace["state"])
            found |= {keys.KEYSPACE_CONFIG.of(name, key): value for key, value in _flatten(config)}
        return found

    async def _read_middleware(self) -> Part:
        config = await self._cluster.pd.request("GET", "/service-middleware/config")
        return {keys.MIDDLEWARE.of(key): value for key, value in _flatten(config)}

    async def _read_pd_member_config(self, member: DeployedMember) -> Part:
        config = dict(_flatten(await self._cluster.own_pd_config(member, PD_MEMBER_TIMEOUT_S)))
        return {
            keys.MEMBER_CONFIG.of(member.name, setting): config[field]
            for setting, field in _PD_MEMBER_SETTINGS.items()
            if field in config
        }

    async def _read_store_config(self, store: DeployedMember) -> Part:
        response = await self._cluster.ask(store, "GET", "/config")
        if store.name not in self._store_configs or self._store_configs[store.name][0] != response.body:
            self._store_configs[store.name] = response.body, flatten_store_config(store.name, response.json())
        return self._store_configs[store.name][1]


_PD_READERS: Mapping[StatePart, Callable[[StateReader], Awaitable[Part]]] = {
    StatePart.STORES: StateReader._read_stores,
    StatePart.PD_MEMBERS: StateReader._read_pd_members,
    StatePart.PD_QUERIES: StateReader._read_watched_facts,
    StatePart.PD_CONFIG: StateReader._read_pd_config,
    StatePart.SCHEDULERS: StateReader._read_schedulers,
    StatePart.RULES: StateReader._read_rules,
    StatePart.BALANCERS: StateReader._read_balancer_settings,
    StatePart.SAFE_POINTS: StateReader._read_safe_points,
    StatePart.RESOURCE_GROUPS: StateReader._read_resource_groups,
    StatePart.CHECKERS: StateReader._read_checkers,
    StatePart.KEYSPACES: StateReader._read_keyspaces,
    StatePart.MIDDLEWARE: StateReader._read_middleware,
    StatePart.TEMPORARY_CONFIG: StateReader._read_temporary_settings,
}


def flatten_store_config(store: str, config: Mapping[str, Any]) -> Part:
    """Flatten a store's configuration into state keys, omitting values that real TiKV derives at each start.

    TiKV derives the Titan settings from its data directory, and the memory limit from its block cache size.
    Explicitly configured values still appear under the `config-file` keys.
    """
    settings = {key: value for key, value in _flatten(config) if ".titan." not in key and key != "memory-usage-limit"}
    return {keys.MEMBER_CONFIG.of(store, key): value for key, value in settings.items()}


async def _read_parts(asked: Mapping[str, PartReader], within_s: float) -> dict[str, Part]:
    """Run the queries concurrently and return the results of those that succeed within `within_s` seconds."""
    found: dict[str, Part] = {}

    async def read_part(name: str) -> None:
        with suppress(DrillyardError, TimeoutError):
            async with asyncio.timeout(within_s):
                found[name] = await asked[name]()

    await asyncio.gather(*map(read_part, asked))
    return found


def _flatten(tree: Mapping[str, Any]) -> list[tuple[str, str]]:
    # Most settings are strings already, and a trial converts tens of thousands of them.
    return [(key, value if type(value) is str else _to_state_value(value)) for key, value in dotted_items(tree)]


def _to_state_value(value: object) -> str:
    return str(value) if type(value) in (str, int) else _to_sorted_json(value)
