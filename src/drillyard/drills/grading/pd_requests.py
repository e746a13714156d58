"""Map PD HTTP API requests to Drillyard actions, so that a change is graded the same whichever tool made it."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import parse_qs, unquote

from drillyard.health.audit_log import AuditedRequest
from drillyard.model.store_ids import expand_store_ids, find_placeholders

_ADMIN_PATHS = ("/admin/", "/gc/safepoint", "/service-middleware", "/plugin")
_ID = re.compile(r"\d{1,20}")
_HARMLESS_ADMIN_PATHS = ("/admin/log", "/admin/cache")
_FIRST_PLACEHOLDER_ID = 10**19  # first placeholder ID for stores whose real ID is not on the tape

Calls = list[tuple[str, Mapping[str, Any]]]


def actions_for_pd_send(arguments: Mapping[str, Any], first: Mapping[str, str]) -> Calls:
    """Return the actions that are equivalent to a `pd-send` call. `first` is the initial cluster state."""
    path, body = (str(arguments.get(name) or "") for name in ("path", "body"))
    known = {key.split(".")[1]: value for key, value in first.items() if re.fullmatch(r"store\..*\.id", key)}
    ids = {name: _FIRST_PLACEHOLDER_ID + number for number, name in enumerate(find_placeholders(f"{path} {body}"))}
    ids |= {name: int(value) for name, value in known.items() if value.isdecimal()}
    names = {store_id: name for name, store_id in ids.items()}
    try:
        sent = json.loads(expand_store_ids(body, ids))
    except (ValueError, RecursionError):
        sent = None
    path, _, query = expand_store_ids(path, ids).partition("?")
    request = AuditedRequest(str(arguments.get("method")), unquote(path), parse_qs(query), sent)
    return actions_for_request(request, lambda store_id: names.get(store_id, f"store-{store_id}"))


def actions_for_request(request: AuditedRequest, name_of: Callable[[int], str]) -> Calls:
    """Return the actions that are equivalent to a PD request. `name_of` maps a store ID to a member name."""
    body = request.body if isinstance(request.body, dict) else {}
    store = {"member": name_of(store_id)} if isinstance(store_id := body.get("store_id"), int) else {}
    match request.method, *request.path.strip("/").split("/"):
        case ["DELETE", "store", number] | ["POST", "store", number, "state"] if _ID.fullmatch(number):
            if "Up" not in request.query.get("state", ()) or request.method == "DELETE":
                return [("remove-store", {"member": name_of(int(number))})]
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
        case ["POST", "config", "rule" | "rules" | "placement-rule", *_] if counts := list(
            _default_rule_replica_counts(request.body)
        ):
            return [("set", {"setting": "max-replicas", "value": min(counts)})]
        case ["DELETE", "config", "rule", "pd", "default"] | ["DELETE", "config", "placement-rule", "pd"]:
            return [("set", {"setting": "max-replicas", "value": 0})]
        case ["POST", "operators"] if body.get("name") == "split-region":
            return [("split-region", {"region": body.get("region_id")})]
        case ["POST", "admin", "unsafe", "remove-failed-stores"]:
            return [("remove-failed-stores", {})]
        case ["DELETE", "gc", "safepoint", service]:
            return [("delete-safe-point", {"service": service})]
        case ["POST", "regions", "split"]:
            return [("split-region", {})]
        case ["POST", "store", number, "weight"] if _ID.fullmatch(number) and body.get("leader") == 0:
            return [("evict-leaders", {"member": name_of(int(number))})]
    is_internal = request.path.startswith(_ADMIN_PATHS) and not request.path.startswith(_HARMLESS_ADMIN_PATHS)
    return [("administer" if is_internal else "pd-request", {"request": f"{request.method} {request.path}"})]


def _default_rule_replica_counts(body: object) -> Iterator[int]:
    """Yield the default placement rule's replica count from a rule, a rule bundle, or a list of either."""
    for one in body if isinstance(body, list) else [body]:
        rules = one.get("rules") if isinstance(one, dict) else None
        for rule in rules if isinstance(rules, list) else [one]:
            if isinstance(rule, dict) and rule.get("id") == "default" and isinstance(count := rule.get("count"), int):
                yield count
