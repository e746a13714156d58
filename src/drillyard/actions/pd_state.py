"""Actions for store labels, store limits and region splits, and for raw requests to PD's HTTP API."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Annotated, Any
from urllib.parse import unquote

from drillyard.actions.cost import ActionCost
from drillyard.actions.effects import sets
from drillyard.actions.parameters import MemberWithRole, MinValue, StoreName
from drillyard.actions.pd_effects import effects_of_pd_send
from drillyard.actions.risks import risk_of_label, risk_of_request, risk_of_store_limit, split_labels
from drillyard.actions.table import Call, Undo, action
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import short_repr
from drillyard.model.state import keys
from drillyard.model.store_ids import expand_store_ids, find_placeholders

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

METHODS = ("POST", "PUT", "PATCH", "DELETE")
HIGH_STORE_LIMIT = 200  # replicas per minute
MAX_RESPONSE_CHARS = 100_000  # maximum response length, as unindented JSON
MAX_RESPONSE_BYTES = 20 * MAX_RESPONSE_CHARS  # read limit for the raw response, which is larger because PD indents it
_PATH = re.compile(r"(/(?!\.\.?(/|\?|$))[\w.~%,:<>-]*)+(\?[\w.~%,:<>=&+*-]*)?", re.ASCII)
# Blocked paths, which could make PD load a file, connect to another address or start a long-running task.
_BLOCKED_PATHS = re.compile(r"/(plugin|debug|metric|pd/api(?!/v2/keyspaces))\b|/\.\.?(/|$)", re.IGNORECASE)
# These settings are blocked because they could make PD connect to an arbitrary address.
_ADDRESS_SETTINGS = ("metric-storage", "dashboard-address")

ApiPath = Annotated[
    str,
    "path relative to /pd/api/v1, or a full path under /pd/api/v2/keyspaces or "
    "/resource-manager/api/v1/config; a placeholder such as <tikv1> is replaced with that member's store ID",
]


# ---- Raw API requests ----


def _validate_path(path: str) -> str:
    if not _PATH.fullmatch(path):
        raise Misuse(
            f"{short_repr(path)} is not a valid path",
            "use a path such as /operators, and percent-encode special characters",
        )
    if _BLOCKED_PATHS.search(unquote(path.partition("?")[0])):
        raise Misuse(
            f"{short_repr(path)} is not an allowed PD API path",
            "use a path such as /operators, without the /pd/api/v1 prefix",
        )
    return path


async def _expand_store_ids(cluster: ClusterAccess, text: str) -> str:
    await cluster.refresh()
    return expand_store_ids(text, {name: (await cluster.store_of(name)).store_id for name in find_placeholders(text)})


@action(changes=False)
async def pd_get(cluster: ClusterAccess, path: ApiPath) -> Any:
    """Send a GET request to a path of PD's HTTP API, such as /operators, /regions/check/down-peer (also miss-peer,
    pending-peer, empty-region), /hotspot/regions/read, /stores?state=2 (tombstones), /stores/limit, /config/rules,
    /gc/safepoint, /checker/rule, /pd/api/v2/keyspaces or /resource-manager/api/v1/config/groups.
    """
    found = await cluster.pd.read_from_any_member(
        await _expand_store_ids(cluster, _validate_path(path)), MAX_RESPONSE_BYTES
    )
    if len(json.dumps(found)) > MAX_RESPONSE_CHARS:
        raise Misuse(f"the response has more than {MAX_RESPONSE_CHARS} characters", "use a more specific path or query")
    return found


async def _cost_of_pd_request(cluster: ClusterAccess, method: str, path: str, body: str | None = None) -> ActionCost:
    _validate_path(path)
    if method not in METHODS:
        raise Misuse(
            f"unsupported method {short_repr(method)}", f"use one of {', '.join(METHODS)}, or use `pd-get` to read"
        )
    sent = None if body is None else parse_json(body, "the body")
    if named := [name for name in _ADDRESS_SETTINGS if name in json.dumps(sent).lower()]:
        raise Misuse(f"{named[0]} cannot be changed here, because it refers to an address", "set it in a topology file")
    return ActionCost(is_final=True, risk=risk_of_request(unquote(path), sent))


@action(effects=[effects_of_pd_send], cost=_cost_of_pd_request)
async def pd_send(
    cluster: ClusterAccess,
    method: Annotated[str, "POST, PUT, PATCH or DELETE"],
    path: ApiPath,
    body: Annotated[
        str | None, 'JSON request body; a placeholder such as "<tikv1>" is replaced with the store ID'
    ] = None,
) -> Any:
    """Send a write request to PD's HTTP API, as pd-ctl does, to change placement rules, store weights, scheduling
    operators, safe points or any other PD state.
    """
    sent = None if body is None else parse_json(await _expand_store_ids(cluster, body), "the body")
    return await cluster.pd.request_once(method, await _expand_store_ids(cluster, path), sent)


# ---- Store labels and limits ----


async def _read_label(cluster: ClusterAccess, member: str, key: str, value: str | None = None) -> str | None:
    entry = await cluster.pd.request("GET", await _expand_store_ids(cluster, f"/store/<{member}>"))
    labels = entry["store"].get("labels") or ()
    return next((one["value"] for one in labels if one["key"].lower() == key.lower()), None)  # PD ignores the case


def _undo_set_label(before: str | None, after: object, member: str, key: str, value: str | None = None) -> list[Call]:
    return [("set-label", {"member": member, "key": key, "value": before})]


async def _cost_of_labelling(cluster: ClusterAccess, member: str, key: str, value: str | None = None) -> ActionCost:
    if (before := await _read_label(cluster, member, key)) == value:
        return ActionCost()
    replication = (await cluster.pd.config())["replication"]
    locations, constrained = split_labels(replication.get("location-labels")), set[str]()
    if str(replication.get("enable-placement-rules")).lower() == "true":
        for rule in await cluster.pd.request("GET", "/config/rules") or ():
            locations += [label.lower() for label in rule.get("location_labels") or ()]
            constrained |= {constraint["key"].lower() for constraint in rule.get("label_constraints") or ()}
    return ActionCost(risk=risk_of_label(key, before, locations, constrained))


@action(
    effects=[sets(keys.STORE_LABELS.of("{member}"))], cost=_cost_of_labelling, undo=Undo(_read_label, _undo_set_label)
)
async def set_label(
    cluster: ClusterAccess,
    member: StoreName,
    key: Annotated[str, "label key, such as zone"],
    value: Annotated[str | None, "label value; omit it to remove the label"] = None,
) -> Any:
    """Set or remove a store's label in PD."""
    path = await _expand_store_ids(cluster, f"/store/<{member}>/label")
    return await (
        cluster.pd.request("DELETE", path, key) if value is None else cluster.pd.request("POST", path, {key: value})
    )


Limits = dict[str, dict[str, float]]  # member name -> "add-peer" or "remove-peer" -> rate


async def _read_store_limits(
    cluster: ClusterAccess, rate: float, member: str | None = None, kind: str | None = None
) -> Limits:
    listed, names = await cluster.pd.request("GET", "/stores/limit"), await cluster.store_names()
    return {
        name: listed[str(store)] for store, name in names.items() if member in (None, name) and str(store) in listed
    }


def _undo_set_store_limit(before: Limits, after: Limits, **arguments: Any) -> list[Call]:
    return [
        ("set-store-limit", {"rate": rate, "member": member, "kind": kind})
        for member, rates in before.items()
        for kind, rate in rates.items()
        if after.get(member, rates)[kind] != rate
    ]


async def _cost_of_limiting(
    cluster: ClusterAccess, rate: float, member: str | None = None, kind: str | None = None
) -> ActionCost:
    warning = "Moving replicas at this rate can slow clients down." if rate > HIGH_STORE_LIMIT else ""
    return ActionCost(risk=risk_of_store_limit(rate), load_warning=warning)


@action(
    effects=[sets(keys.STORE_LIMIT.glob)], cost=_cost_of_limiting, undo=Undo(_read_store_limits, _undo_set_store_limit)
)
async def set_store_limit(
    cluster: ClusterAccess,
    rate: Annotated[int | float, "replicas per minute", MinValue(0.001)],
    member: Annotated[str | None, "name of the TiKV member; all stores by default", MemberWithRole("tikv")] = None,
    kind: Annotated[str | None, "add-peer or remove-peer; both by default"] = None,
) -> dict[str, Any]:
    """Set the maximum rate at which PD adds replicas to a store or removes them."""
    if kind not in (None, "add-peer", "remove-peer"):
        raise Misuse(f"unknown limit kind {short_repr(kind)}", "use add-peer or remove-peer")
    before = await _read_store_limits(cluster, rate, member)
    for name in before:
        body = {"rate": rate} | ({"type": kind} if kind else {})
        await cluster.pd.request("POST", await _expand_store_ids(cluster, f"/store/<{name}>/limit"), body)
    return {"before": before}


# ---- Regions ----


@action(effects=["split"])
async def split_region(cluster: ClusterAccess, region: Annotated[int, "region ID", MinValue(1)]) -> Any:
    """Split a region into two halves of about equal size."""
    order = {"name": "split-region", "region_id": region, "policy": "scan"}
    return await cluster.pd.request_once("POST", "/operators", order)
