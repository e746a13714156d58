"""PURE: PD's placement rules and their groups: how they are checked, ordered, changed and shown.

Rules: forms, order and messages are those of PD 8.1. Until somebody changes a rule there is one, made of
`max-replicas` and the location labels. The emulator places regions by a rule that is alone, for voters and for the
whole key space: by its count, its labels and its constraints on stores. Rules of other shapes are kept and shown, and
regions are placed by `max-replicas` then.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.sections import SettingLocation
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.wire import keys

Json = Any
KEPT_AS = "placement-rules"  # in the replicated settings
GROUP, RULE = "pd", "default"
OPERATIONS = ("in", "notIn", "exists", "notExists")
EXCLUSIVE = ("engine", "exclusive")  # a store with such a label is chosen only by rules that name it
CONTENT = "[PD:placement:ErrRuleContent]invalid rule content,"
BUILD = "[PD:placement:ErrBuildRuleList]build rule list failed,"
ROLES = ("leader", "voter")  # one of them has to lead
MADE = ("count", "location_labels", "isolation_level")  # of the default rule, by the replication settings
NOT_ONLY_DEFAULT = (
    "cannot update MaxReplicas, LocationLabels or IsolationLevel when placement rules feature is enabled and not only "
    "default rule exists, please update rule instead"
)
NOT_CONSISTENT = (
    "cannot to update replication config, the default rules do not consistent with replication config, please update "
    "rule instead"
)
Name = tuple[str, str]  # of a group, and in it


class RuleRefused(Exception):
    """A change that PD does not make. `status` is HTTP's."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


# ---- one rule ----

FIELDS = {
    "group_id": "string",
    "id": "string",
    "index": "int",
    "override": "bool",
    "start_key": "string",
    "end_key": "string",
    "role": "string",
    "is_witness": "bool",
    "count": "int",
    "location_labels": "[]string",
    "isolation_level": "string",
}
USUAL: Json = {"group_id": "", "id": "", "start_key": "", "end_key": "", "role": "", "is_witness": False, "count": 0}
ORDER = (*list(FIELDS)[:9], "label_constraints", "location_labels", "isolation_level", "version", "create_timestamp")


def read_rule(given: Mapping[str, Json]) -> Json:
    """A rule from JSON, as it is shown; `SettingRefused` if a value has another type."""
    rule = dict(USUAL)
    for name, kind in FIELDS.items():
        if given.get(name) is not None:
            rule[name] = SettingLocation("Rule", name, kind).read(given[name])
    rule |= {name: given[name] for name in ("version", "create_timestamp") if type(given.get(name)) is int}
    constraints = given.get("label_constraints")
    if isinstance(constraints, list) and constraints:
        rule["label_constraints"] = [
            {key: each[key] for key in ("key", "op", "values") if each.get(key)}
            for each in constraints
            if isinstance(each, dict)
        ]
    return _ordered(rule)


def _ordered(rule: Json) -> Json:
    """In PD's order, without what is empty and left out then."""
    return {name: rule[name] for name in ORDER if name in rule and (name in USUAL or rule[name])}


def mistake_in(rule: Json, key_type: str, stores: Sequence[Mapping[str, str]], replicas: int) -> str:
    """PD's objection to a rule; empty if there is none. `stores`: the labels of each."""
    for name in ("start_key", "end_key"):
        if not re.fullmatch("([0-9a-fA-F]{2})*", rule[name]):
            return f"[PD:hex:ErrHexDecodingString]decode string {rule[name]} error"
    start, end = (bytes.fromhex(rule[name]) for name in ("start_key", "end_key"))
    if end and end <= start:
        return f"{CONTENT} endKey should be greater than startKey"
    for name, key in (("start", start), ("end", end)):
        if key and key_type in ("table", "txn") and (mistake := _encoding_mistake(key)):
            return f"{CONTENT} {name} key should be encoded in {key_type} mode: {mistake}"
    role, count = rule["role"], rule["count"]
    constraints = rule.get("label_constraints", [])
    unknown = next((each.get("op", "") for each in constraints if each.get("op") not in OPERATIONS), None)
    rules = (
        (rule["group_id"], "group ID should not be empty"),
        (rule["id"], "ID should not be empty"),
        (role in ("voter", "leader", "follower", "learner"), f"invalid role {role}"),
        (count > 0, f"invalid count {count}"),
        (role != "leader" or count <= 1, f"define multiple leaders by count {count}"),
        (not rule["is_witness"] or count <= replicas // 2, f"define too many witness by count {count}"),
        (unknown is None, f"invalid op {unknown}"),
        (
            not stores or any(matches(labels, constraints) for labels in stores),
            f"rule '{rule['id']}' from rule group '{rule['group_id']}' can not match any store",
        ),
    )
    return next((f"{CONTENT} {text}" for holds, text in rules if not holds), "")


def _encoding_mistake(key: bytes) -> str:
    if len(key) <= keys.GROUP:
        return "insufficient bytes to decode value"
    try:
        keys.decode(key)
    except keys.BadKey:
        return "invalid marker byte, group bytes " + json.dumps(key[: keys.GROUP + 1].decode("latin-1"))
    return ""


def matches(labels: Mapping[str, str], constraints: Iterable[Json]) -> bool:
    """Whether a store may have a peer of a rule with these constraints."""
    wanted = list(constraints)
    named = {each.get("key") for each in wanted}
    if any((key.startswith("$") or key in EXCLUSIVE) and key not in named for key in labels):
        return False
    return all(_matches(labels.get(each.get("key", ""), ""), each) for each in wanted)


def _matches(value: str, constraint: Json) -> bool:
    named = value in constraint.get("values", [])
    return {
        "in": bool(value) and named,
        "notIn": not value or not named,
        "exists": bool(value),
        "notExists": not value,
    }.get(constraint.get("op", ""), False)


# ---- all of them ----


class RuleBook(Struct):
    """All rules and groups at one instant. Changes are made on it, checked as a whole, and kept as JSON."""

    rules: dict[Name, Json]
    groups: dict[str, Json]  # those whose index or override is set, and those that have rules

    @classmethod
    def of(cls, settings: Mapping[str, str], placing: PlacementSettings) -> RuleBook:
        kept = settings.get(KEPT_AS)
        if kept is None:
            return cls({(GROUP, RULE): default_rule(placing)}, {GROUP: {"id": GROUP}})
        stored = json.loads(kept)
        rules = {(rule["group_id"], rule["id"]): rule for rule in stored["rules"]}
        return cls(rules, {group["id"]: group for group in stored["groups"]})

    def to_json(self) -> str:
        return json.dumps({"rules": list(self.rules.values()), "groups": list(self.groups.values())})

    # ---- views ----

    def _place(self, rule: Json) -> tuple[int, str, int, str]:
        group = self.groups.get(rule["group_id"], {})
        return group.get("index", 0), rule["group_id"], rule.get("index", 0), rule["id"]

    def sorted(self, rules: Iterable[Json] | None = None) -> list[Json]:
        return sorted(self.rules.values() if rules is None else rules, key=self._place)

    def of_group(self, group: str) -> list[Json]:
        return self.sorted(rule for rule in self.rules.values() if rule["group_id"] == group)

    def all_groups(self) -> list[Json]:
        return sorted(self.groups.values(), key=lambda group: (group.get("index", 0), group["id"]))

    def bundle(self, name: str) -> Json:
        """A group with its rules."""
        group = self.groups.get(name, {})
        return {
            "group_id": name,
            "group_index": group.get("index", 0),
            "group_override": group.get("override", False),
            "rules": (self.of_group(name) if name in self.groups else []) or None,
        }

    def at(self, key: bytes) -> list[Json]:
        return self.sorted(rule for rule in self.rules.values() if _covers(rule, key))

    def applied(self, rules: Sequence[Json]) -> list[Json]:
        """Those of the rules of one place that count: a rule or a group can put those before it out of force."""
        counted: list[Json] = []
        first = 0
        for place in range(1, len(rules)):
            if rules[first]["group_id"] != rules[place]["group_id"]:
                overrides = self.groups.get(rules[place]["group_id"], {}).get("override", False)
                counted = [] if overrides else [*counted, *rules[first:place]]
                first = place
            if rules[place].get("override"):
                first = place
        return [*counted, *rules[first:]]

    def applied_to(self, start: bytes, end: bytes) -> list[Json] | None:
        """The rules of a region; none if it lies on both sides of a border."""
        if any(start < cut and (not end or cut < end) for cut in self._cuts()):
            return None
        return self.applied(self.at(start))

    def _cuts(self) -> list[bytes]:
        ends = {bytes.fromhex(rule[name]) for rule in self.rules.values() for name in ("start_key", "end_key")}
        return sorted(ends | {b""})

    @property
    def alone(self) -> Json:
        """The only rule, if regions are placed by it."""
        rule = next(iter(self.rules.values())) if len(self.rules) == 1 else None
        is_plain = rule is not None and rule["role"] == "voter" and not rule["start_key"] and not rule["end_key"]
        return rule if is_plain else None

    # ---- changes ----

    def changed(self, change: Callable[[RuleBook], None], now_s: int) -> RuleBook:
        """The book after a change; `RuleRefused` if some key would have no rule, or no voter."""
        wanted = RuleBook(dict(self.rules), dict(self.groups))
        change(wanted)
        rules: dict[Name, Json] = {}
        for name, given in wanted.rules.items():
            known, rule = self.rules.get(name), _ordered(given)
            if known is None:
                rule = rule | {"version": 0, "create_timestamp": now_s}
            elif rule != known:
                since = known.get("create_timestamp", 0)
                rule = rule | {"version": known.get("version", 0) + 1, "create_timestamp": since}
            rules[name] = _ordered(rule)
        used = {group for group, _ in rules}
        groups = {name: group for name, group in wanted.groups.items() if len(group) > 1}
        made = RuleBook(rules, groups | {name: {"id": name} for name in sorted(used) if name not in groups})
        made._check()
        return made

    def _check(self) -> None:
        if not self.rules:
            raise RuleRefused(f"{BUILD} no rule left", 500)
        cuts = self._cuts()
        for start, end in zip(cuts, [*cuts[1:], b""], strict=True):
            place = f"for range {{{start.hex().upper()}, {end.hex().upper()}}}"
            rules = self.at(start)
            if not rules:
                raise RuleRefused(f"{BUILD} no rule {place}", 500)
            counts = {role: sum(r["count"] for r in self.applied(rules) if r["role"] == role) for role in ROLES}
            if counts["leader"] > 1:
                raise RuleRefused(f"{BUILD} multiple leader replicas {place}", 500)
            if sum(counts.values()) < 1:
                raise RuleRefused(f"{BUILD} needs at least one leader or voter {place}", 500)

    def put(self, rule: Json) -> None:
        self.rules[rule["group_id"], rule["id"]] = rule

    def put_group(self, name: str, index: int, *, override: bool) -> None:
        self.groups[name] = (
            {"id": name} | ({"index": index} if index else {}) | ({"override": True} if override else {})
        )

    def drop(self, is_dropped: Callable[[str, str], bool]) -> None:
        self.rules = {name: rule for name, rule in self.rules.items() if not is_dropped(*name)}

    def drop_groups(self, is_dropped: Callable[[str], bool]) -> None:
        """With their rules."""
        self.drop(lambda group, _: is_dropped(group))
        self.groups = {name: group for name, group in self.groups.items() if not is_dropped(name)}


def _covers(rule: Json, key: bytes) -> bool:
    start, end = bytes.fromhex(rule["start_key"]), bytes.fromhex(rule["end_key"])
    return start <= key and (not end or key < end)


def default_rule(placing: PlacementSettings) -> Json:
    """What PD makes of the replication settings."""
    return _ordered(
        USUAL
        | {"group_id": GROUP, "id": RULE, "role": "voter", "count": placing.max_replicas}
        | {"location_labels": list(placing.location_labels), "isolation_level": placing.isolation_level}
    )


# ---- the default rule and the settings that it is made of ----


def replication_mistake(book: RuleBook, before: PlacementSettings, after: PlacementSettings) -> str:
    """PD's objection to other settings: they count only as long as the default rule is made of them."""
    if not after.enable_placement_rules or default_rule(before) == default_rule(after):
        return ""
    rule = book.rules.get((GROUP, RULE))
    if rule is None or rule["start_key"] or rule["end_key"]:
        return NOT_ONLY_DEFAULT
    own = default_rule(before)
    return "" if all(rule.get(field) == own.get(field) for field in MADE) else NOT_CONSISTENT


def following(book: RuleBook, after: PlacementSettings) -> RuleBook:
    """The book with the default rule as the settings are now."""
    made = default_rule(after)
    rule = book.rules[GROUP, RULE] | {field: made.get(field) for field in MADE}
    return book.changed(lambda wanted: wanted.put(rule), now_s=0)
