"""Map PD HTTP API requests to Drillyard actions, so that a change is graded the same whichever tool made it."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import parse_qs, unquote

from drillyard.actions.effects import STOPS_MEMBERS, ActionCall, Declaration, resolve_effects, sets
from drillyard.actions.table import all_actions
from drillyard.inputs.quantities import parse_seconds
from drillyard.model.audited_request import AuditedRequest
from drillyard.model.pd_settings import LONG_DOWN_S, REDUNDANCY_REDUCING_VALUES, find_weakened_setting
from drillyard.model.state import keys
from drillyard.model.store_ids import expand_store_ids, find_placeholders
from drillyard.model.topology import DEFAULT_REPLICAS

_ADMIN_PATHS = ("/admin/", "/gc/safepoint", "/service-middleware", "/plugin")
MIN_LEADER_WEIGHT = 0.25  # a lower weight amounts to an eviction
_ID = re.compile(r"\d{1,20}")
_HARMLESS_ADMIN_PATHS = ("/admin/log", "/admin/cache")
_FIRST_PLACEHOLDER_ID = 10**19  # first placeholder ID for stores whose real ID is not on the tape

# The effects of requests for which there is no equivalent action. The first matching path applies.
_EFFECT_BY_PATH = {
    "/store*/limit*": sets(keys.STORE_LIMIT.glob),
    "/store/*/label": sets(keys.STORE_LABELS.glob),
    "/store/*/weight": sets(keys.ANY_WEIGHT),
    "/members/*": sets(keys.PD_MEMBER.glob),
    "/scheduler*": sets(keys.ANY_SCHEDULER_SETTING),
    "/checker/*": sets(keys.CHECKER.glob),
    "/config/region-label*": sets(keys.REGION_LABEL.glob),
    "/config/*rule*": sets(keys.ANY_RULE_SETTING),
    "/config*": sets(keys.PD_CONFIG.glob),
    "/pd/api/v2/keyspaces*": sets(keys.ANY_KEYSPACE_SETTING),
    "/resource-manager/*": sets(keys.ANY_RESOURCE_SETTING),
    "/operators*": "move-region",
    "/regions/*": "move-region",
    "/admin/cache/*": "move-region",  # clients cannot find a region until it reports again
    "*": "maintain",
}

Calls = list[tuple[str, Mapping[str, Any]]]


def _effects_by_path(call: ActionCall) -> list[str]:
    path = call.text("request").partition(" ")[2]
    return [next(effect for pattern, effect in _EFFECT_BY_PATH.items() if fnmatchcase(path, pattern))]


def _effects_of_removing_pd(call: ActionCall) -> list[str]:
    names = {member_id: name for name, member_id in keys.PD_ID.by_name(call.initial_state).items()}
    return [f"remove {names.get(call.text('member'), call.text('member'))}"]


# Tapes record such requests under these names.
_REQUEST_EFFECTS: Mapping[str, Declaration] = {
    "administer": "administer",
    "delete-safe-point": "delete-safe-point {service}",
    "merge-regions": "merge",
    "remove-pd": _effects_of_removing_pd,
    "remove-replica": "remove-replica {member}",
    "pd-request": _effects_by_path,
}


def effects_of(name: str, call: ActionCall) -> list[str]:
    """Return the effects of an action, a PD request, or another recorded operation such as `down`."""
    declared = all_actions()[name].effects if name in all_actions() else [_REQUEST_EFFECTS.get(name, STOPS_MEMBERS)]
    return list(resolve_effects(declared, call))


def effects_of_pd_send(call: ActionCall) -> Iterator[str]:
    for name, arguments in actions_for_request(*parse_pd_send(call.arguments, call.initial_state)):
        yield from effects_of(name, ActionCall(arguments, (), call.initial_state))


def parse_pd_send(
    arguments: Mapping[str, Any], state: Mapping[str, str]
) -> tuple[AuditedRequest, Callable[[int], str]]:
    """Return the request that a `pd-send` call makes, and a function that names a store ID as `state` does."""
    path, body = (str(arguments.get(name) or "") for name in ("path", "body"))
    ids = {name: _FIRST_PLACEHOLDER_ID + number for number, name in enumerate(find_placeholders(f"{path} {body}"))}
    ids |= {name: int(value) for name, value in keys.STORE_ID.by_name(state).items() if value.isdecimal()}
    names = {store_id: name for name, store_id in ids.items()}
    try:
        sent = json.loads(expand_store_ids(body, ids))
    except (ValueError, RecursionError):
        sent = None
    path, _, query = expand_store_ids(path, ids).partition("?")
    request = AuditedRequest(str(arguments.get("method")), unquote(path), parse_qs(query), sent)
    return request, lambda store_id: names.get(store_id, f"store-{store_id}")


def actions_for_request(request: AuditedRequest, name_of: Callable[[int], str]) -> Calls:
    """Return the actions that are equivalent to a PD request. `name_of` maps a store ID to a member name."""
    body = request.body if isinstance(request.body, dict) else {}
    store = {"member": name_of(store_id)} if isinstance(store_id := body.get("store_id"), int) else {}
    match request.method, *request.path.strip("/").split("/"):
        case ["DELETE", "store", number] | ["POST", "store", number, "state"] if _ID.fullmatch(number):
            if "Up" not in request.query.get("state", ()) or request.method == "DELETE":
                is_forced = "force" in request.query or "Tombstone" in request.query.get("state", ())
                return [
                    ("remove-store", {"member": name_of(int(number))} | ({"force": "by force"} if is_forced else {}))
                ]
        case ["DELETE", "members", "name" | "id", member]:
            return [("remove-pd", {"member": member})]
        case ["POST", "leader", "transfer" | "resign", *members]:
            return [("transfer-pd-leader", {"member": members[0]} if members else {})]
        case ["POST", "schedulers"]:
            return [("add-scheduler", {"scheduler": str(body.get("name"))} | store)]
        case ["POST", "scheduler-config", "evict-leader-scheduler", "config"] if store:
            return [("evict-leaders", store)]
        case ["POST", "config"] if request.query.get("ttlSecond") == ["0"]:
            pass  # a TTL of 0 clears temporary settings, so the values are irrelevant
        case ["POST", "config"] | ["POST", "config", "replicate" | "schedule"]:
            return [("set", {"setting": setting, "value": value}) for setting, value in body.items()]
        case ["POST", "config", "rule" | "rules" | "placement-rule", *_]:
            if counts := [count for count in _default_rule_replica_counts(request.body) if count < DEFAULT_REPLICAS]:
                return [("set", {"setting": "max-replicas", "value": min(counts)})]
        case ["DELETE", "config", "rule", "pd", "default"] | ["DELETE", "config", "placement-rule", "pd"]:
            return [("set", {"setting": "max-replicas", "value": 0})]
        case ["POST", "operators"] if body.get("name") == "split-region":
            return [("split-region", {"region": body.get("region_id")})]
        case ["POST", "operators"] if body.get("name") == "merge-region":
            return [("merge-regions", {"region": body.get("source_region_id")})]
        case ["POST", "operators"] if body.get("name") == "transfer-leader":
            if isinstance(target := body.get("to_store_id"), int):
                return [("move-leader", {"region": body.get("region_id"), "member": name_of(target)})]
        case ["POST", "operators"] if _drops_replica(body):
            return [("remove-replica", {"region": body.get("region_id")} | store)]
        case ["POST", "admin", "unsafe", "remove-failed-stores"]:
            return [("remove-failed-stores", {})]
        case ["DELETE", "gc", "safepoint", service]:
            return [("delete-safe-point", {"service": service})]
        case ["POST", "regions", "split"]:
            split_keys = found if isinstance(found := body.get("split_keys"), list) else ()
            return [("split-region", {"keys": ",".join(map(str, split_keys))} if split_keys else {})]
        case ["POST", "store", number, "weight"] if _ID.fullmatch(number) and _repels_leaders(body.get("leader")):
            return [("evict-leaders", {"member": name_of(int(number))})]
    is_internal = request.path.startswith(_ADMIN_PATHS) and not request.path.startswith(_HARMLESS_ADMIN_PATHS)
    return [("administer" if is_internal else "pd-request", {"request": f"{request.method} {request.path}"})]


def _repels_leaders(weight: object) -> bool:
    return isinstance(weight, int | float) and weight < MIN_LEADER_WEIGHT


def _drops_replica(operator: Mapping[str, Any]) -> bool:
    """True if a scheduling operator takes a voter away from a region without adding another."""
    stores, roles = operator.get("to_store_ids"), operator.get("peer_roles")
    if operator.get("name") == "transfer-region" and isinstance(stores, list):
        learners = roles.count("learner") if isinstance(roles, list) else 0
        return len({store // 1 for store in stores if isinstance(store, int | float)}) - learners < DEFAULT_REPLICAS
    return operator.get("name") == "remove-peer"


def _default_rule_replica_counts(body: object) -> Iterator[int]:
    """Yield the default placement rule's replica count from a rule, a rule bundle, or a list of either."""
    for one in body if isinstance(body, list) else [body]:
        rules = one.get("rules") if isinstance(one, dict) else None
        for rule in rules if isinstance(rules, list) else [one]:
            if isinstance(rule, dict) and rule.get("id") == "default" and isinstance(count := rule.get("count"), int):
                yield count


def lowers_redundancy(setting: str, value: Any, first: Mapping[str, str]) -> bool:
    """True if a PD setting's value gives less redundancy than the initial cluster state `first`."""
    with suppress(TypeError, ValueError, OverflowError):
        if setting.endswith("max-replicas"):
            return float(value) < int(first.get(keys.MAX_REPLICAS, DEFAULT_REPLICAS))
        if setting.endswith("max-store-down-time"):
            return parse_seconds(value) > LONG_DOWN_S
    name = find_weakened_setting(setting, value)
    return bool(name) and first.get(keys.PD_CONFIG.of(name)) != REDUNDANCY_REDUCING_VALUES[name]
