"""Rules for labels and placement rules that leave replicas no store to go to, or put them in one failure domain."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from drillyard.health.findings.rule import REDUCED_TOLERANCE, Match, rule
from drillyard.health.findings.survey import StoreRecord, Survey
from drillyard.model.observation import SILENT_STATES

SPECIAL_USES = ("hotRegion", "reserved")


def can_hold(store: StoreRecord, constraints: Iterable[Mapping[str, Any]]) -> bool:
    """True if PD would repair onto the store. A store with an exclusive label needs a rule that mentions it."""
    named = set()
    for one in constraints:
        named.add(one["key"])
        value, op = store.labels.get(one["key"]), one["op"]
        is_met = value in (one.get("values") or ()) if op in ("in", "notIn") else bool(value)
        if is_met == op.startswith("not"):
            return False
    exclusive = {key for key in store.labels if key.startswith("$") or key in ("engine", "exclusive")}
    return exclusive <= named and store.labels.get("specialUse") not in SPECIAL_USES


def find_unplaceable(survey: Survey) -> Iterator[Match]:
    """Yield each rule that the live stores cannot meet because of their labels, rather than their number."""
    settings, live = survey.settings, [one.store for one in survey.stores if one.is_up]
    default = {"count": settings.get("replication.max-replicas", 0)}
    for one in survey.placement_rules or [default]:
        is_default = one.get("id", "default") == "default"
        label = one.get("isolation_level") or (settings.get("replication.isolation-level") if is_default else "")
        stores = [store for store in live if can_hold(store, one.get("label_constraints") or ())]
        wanted = 0 if one.get("role") == "learner" else one.get("count", 0)
        if label and len(places := {store.labels.get(label) for store in stores}) < wanted:
            measured = f"each of {wanted} replicas needs a different {label}, but the live stores cover {len(places)}"
            yield Match((), measured, survey.pd_ctl("store"), f"bring back or add a store in another {label}")
        elif len(stores) < min(wanted, len(live)):
            measured = f"{wanted} replicas are needed, but the labels of only {len(stores)} live stores allow them"
            fix = f"bring back or add a store whose labels meet the rule {one.get('id', 'default')}"
            yield Match((), measured, survey.pd_ctl("config placement-rules show"), fix)


@rule(
    "no-store-fits",
    "the live stores cover fewer failure domains than the isolation level requires, or their labels rule them out",
    data=REDUCED_TOLERANCE,
)
def no_store_fits(survey: Survey) -> Iterator[Match]:
    if survey.short_regions or any(one.store.state in SILENT_STATES for one in survey.stores):
        yield from find_unplaceable(survey)


@rule("labels-ignored", "stores share a failure domain, and PD has no location labels", data=REDUCED_TOLERANCE)
def labels_ignored(survey: Survey) -> Iterator[Match]:
    stores = [one.store for one in survey.stores if one.store.state not in ("", "Tombstone")]
    if survey.settings.get(setting := "replication.location-labels") != "" or not stores:
        return
    rules = survey.placement_rules
    if any(rule.get("location_labels") for rule in rules) or sum("label_constraints" in rule for rule in rules) > 1:
        return  # the placement rules spread the replicas
    common = [label for label in stores[0].labels if all(label in store.labels for store in stores)]
    domains = {label: len({store.labels[label] for store in stores}) for label in common}
    widest_first = sorted((label for label in common if domains[label] > 1), key=lambda label: (domains[label], label))
    replicas = survey.settings.get("replication.max-replicas", math.inf)
    if shared := [label for label in widest_first if replicas <= domains[label] < len(stores)]:
        yield Match(
            (),
            f"some stores share a {shared[0]}, and PD may place a majority of a region's replicas on them",
            survey.pd_ctl("config show replication"),
            "if these labels describe failure domains, from the widest to the narrowest: "
            + survey.act("set", setting=setting, value=",".join(widest_first)),
            is_critical=False,
        )


RULES = (no_store_fits, labels_ignored)
