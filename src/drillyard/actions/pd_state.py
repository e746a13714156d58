"""Actions on the rest of PD's state: labels, limits and regions, and any request of its HTTP API."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Annotated, Any
from urllib.parse import unquote

from drillyard.actions.cost import ActionCost
from drillyard.actions.parameters import Least, OfRole, StoreName
from drillyard.actions.table import Call, Undo, action
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import quoted
from drillyard.model.store_ids import names_in, with_ids

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

METHODS = ("POST", "PUT", "PATCH", "DELETE")
MOST_CHARACTERS = 100_000  # of an answer
MOST_BYTES = 20 * MOST_CHARACTERS  # that are read of it; PD indents
_PATH = re.compile(r"(/(?!\.\.?(/|\?|$))[\w.~%,:<>-]*)+(\?[\w.~%,:<>=&+*-]*)?", re.ASCII)
# PD would load a file, call another address, or run for long.
_NOT_STATE = re.compile(r"/(plugin|debug|metric|pd/api(?!/v2/keyspaces))\b|/\.\.?(/|$)", re.IGNORECASE)
_OF_ADDRESSES = ("metric-storage", "dashboard-address")  # settings by which PD would call any address

ApiPath = Annotated[
    str,
    "under /pd/api/v1, or a whole one under /pd/api/v2/keyspaces or /resource-manager/api/v1/config; <tikv1> stands "
    "for the id of that store",
]


# ---- any request ----


def _checked(path: str) -> str:
    if not _PATH.fullmatch(path):
        raise Misuse(f"{quoted(path)} is no path", "give one such as /operators, and other characters as in %2F")
    if _NOT_STATE.search(unquote(path.partition("?")[0])):
        raise Misuse(f"{quoted(path)} is no path of PD's state", "give one such as /operators, without /pd/api/v1")
    return path


async def _with_ids(cluster: ClusterAccess, text: str) -> str:
    await cluster.refresh()
    return with_ids(text, {name: (await cluster.store_of(name)).store_id for name in names_in(text)})


@action(changes=False)
async def pd_get(cluster: ClusterAccess, path: ApiPath) -> Any:
    """Read from PD's HTTP API, such as /operators, /regions/check/down-peer (also miss-peer, pending-peer,
    empty-region), /hotspot/regions/read, /stores?state=2 (tombstones), /stores/limit, /config/rules, /gc/safepoint,
    /checker/rule, /pd/api/v2/keyspaces, /resource-manager/api/v1/config/groups."""
    found = await cluster.pd.read_quickly(await _with_ids(cluster, _checked(path)), MOST_BYTES)
    if len(json.dumps(found)) > MOST_CHARACTERS:
        raise Misuse(f"the answer has more than {MOST_CHARACTERS} characters", "ask for a part of it")
    return found


async def _cost_of_sending(cluster: ClusterAccess, method: str, path: str, body: str | None = None) -> ActionCost:
    _checked(path)
    if method not in METHODS:
        raise Misuse(f"{quoted(method)} is no method that changes PD", f"use {', '.join(METHODS)}; or pd-get")
    if body is not None:
        sent = json.dumps(parse_json(body, "the body")).lower()
        if named := [name for name in _OF_ADDRESSES if name in sent]:
            raise Misuse(f"{named[0]} names an address", "set it in a topology file")
    return ActionCost(is_final=True)


@action(cost=_cost_of_sending)
async def pd_send(
    cluster: ClusterAccess,
    method: Annotated[str, "POST, PUT, PATCH or DELETE"],
    path: ApiPath,
    body: Annotated[str | None, 'JSON; "<tikv1>" stands for the id of that store'] = None,
) -> Any:
    """Change PD through its HTTP API, as pd-ctl does: rules, weights, operators, safe points, and all the rest."""
    sent = None if body is None else parse_json(await _with_ids(cluster, body), "the body")
    return await cluster.pd.request_once(method, await _with_ids(cluster, path), sent)


# ---- labels and limits ----


async def _label(cluster: ClusterAccess, member: str, key: str, value: str | None = None) -> str | None:
    entry = await cluster.pd.request("GET", await _with_ids(cluster, f"/store/<{member}>"))
    return next((one["value"] for one in entry["store"].get("labels") or () if one["key"] == key), None)


def _label_again(before: str | None, after: object, member: str, key: str, value: str | None = None) -> list[Call]:
    return [("set-label", {"member": member, "key": key, "value": before})]


@action(undo=Undo(_label, _label_again))
async def set_label(
    cluster: ClusterAccess,
    member: StoreName,
    key: Annotated[str, "such as zone"],
    value: Annotated[str | None, "left out, the label is removed"] = None,
) -> Any:
    """Give a store a label in PD."""
    path = await _with_ids(cluster, f"/store/<{member}>/label")
    return await (
        cluster.pd.request("DELETE", path, key) if value is None else cluster.pd.request("POST", path, {key: value})
    )


Limits = dict[str, dict[str, float]]  # by member, and by "add-peer" or "remove-peer"


async def _limits(cluster: ClusterAccess, rate: float, member: str | None = None, kind: str | None = None) -> Limits:
    listed, names = await cluster.pd.request("GET", "/stores/limit"), await cluster.store_names()
    return {
        name: listed[str(store)] for store, name in names.items() if member in (None, name) and str(store) in listed
    }


def _limit_again(before: Limits, after: Limits, **arguments: Any) -> list[Call]:
    return [
        ("set-store-limit", {"rate": rate, "member": member, "kind": kind})
        for member, rates in before.items()
        for kind, rate in rates.items()
        if after.get(member, rates)[kind] != rate
    ]


@action(undo=Undo(_limits, _limit_again))
async def set_store_limit(
    cluster: ClusterAccess,
    rate: Annotated[int | float, "replicas a minute", Least(0.001)],
    member: Annotated[str | None, "the TiKV member; left out, each store", OfRole("tikv")] = None,
    kind: Annotated[str | None, "add-peer or remove-peer; left out, both"] = None,
) -> dict[str, Any]:
    """Change how fast PD adds replicas to stores, and removes them."""
    if kind not in (None, "add-peer", "remove-peer"):
        raise Misuse(f"{quoted(kind)} is no kind of limit", "give add-peer or remove-peer")
    before = await _limits(cluster, rate, member)
    for name in before:
        body = {"rate": rate} | ({"type": kind} if kind else {})
        await cluster.pd.request("POST", await _with_ids(cluster, f"/store/<{name}>/limit"), body)
    return {"before": before}


# ---- regions ----


@action()
async def split_region(cluster: ClusterAccess, region: Annotated[int, "id of the region", Least(1)]) -> Any:
    """Split a region in the middle of its data."""
    order = {"name": "split-region", "region_id": region, "policy": "scan"}
    return await cluster.pd.request_once("POST", "/operators", order)
