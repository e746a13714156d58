"""PD's placement rules and rule groups: validation, ordering, updates and output.

Formats, ordering and messages match PD 8.1. Initially there is one default rule, derived from `max-replicas` and
`location-labels`.

The emulator follows a rule's count, labels and store constraints only if it is the sole rule, has the voter role and
covers all keys. Other rule sets are stored and displayed, but regions are then placed according to `max-replicas`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.config_schema import GoConfigField
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.wire import keys

Json = Any
PLACEMENT_RULES_KEY = "placement-rules"  # key in the replicated settings
GROUP, RULE = "pd", "default"
CONSTRAINT_OPS = ("in", "notIn", "exists", "notExists")
EXCLUSIVE_LABELS = ("engine", "exclusive")  # a store with one of these labels matches only rules that mention the label
CONTENT_ERROR_PREFIX = "[PD:placement:ErrRuleContent]invalid rule content,"
BUILD_ERROR_PREFIX = "[PD:placement:ErrBuildRuleList]build rule list failed,"
LEADER_ELIGIBLE_ROLES = ("leader", "voter")  # roles that can lead; every key range needs at least one
# Fields of the default rule that are derived from the replication settings.
DERIVED_FIELDS = ("count", "location_labels", "isolation_level")
NOT_ONLY_DEFAULT = (
    "cannot update MaxReplicas, LocationLabels or IsolationLevel when placement rules feature is enabled and not only "
    "default rule exists, please update rule instead"
)
NOT_CONSISTENT = (
    "cannot to update replication config, the default rules do not consistent with replication config, please update "
    "rule instead"
)
RuleKey = tuple[str, str]  # (group id, rule id)


class RuleRefused(Exception):
    """A placement rule change was rejected. `status` is the HTTP status code."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


# ---- individual rules ----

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
FIELD_DEFAULTS: Json = {
    "group_id": "",
    "id": "",
    "start_key": "",
    "end_key": "",
    "role": "",
    "is_witness": False,
    "count": 0,
}
FIELD_ORDER = (
    *list(FIELDS)[:9],
    "label_constraints",
    "location_labels",
    "isolation_level",
    "version",
    "create_timestamp",
)


def parse_placement_rule(given: Mapping[str, Json]) -> Json:
    """Parse a placement rule into PD's output format. Raise `SettingRefused` if a field has the wrong type."""
    rule = dict(FIELD_DEFAULTS)
    for name, kind in FIELDS.items():
        if given.get(name) is not None:
            rule[name] = GoConfigField("Rule", name, kind).parse(given[name])
    rule |= {name: given[name] for name in ("version", "create_timestamp") if type(given.get(name)) is int}
    constraints = given.get("label_constraints")
    if isinstance(constraints, list) and constraints:
        rule["label_constraints"] = [
            {key: constraint[key] for key in ("key", "op", "values") if constraint.get(key)}
            for constraint in constraints
            if isinstance(constraint, dict)
        ]
    return _normalise_rule(rule)


def _normalise_rule(rule: Json) -> Json:
    """Return the rule with its fields in PD's order and empty optional fields omitted."""
    return {name: rule[name] for name in FIELD_ORDER if name in rule and (name in FIELD_DEFAULTS or rule[name])}


def find_rule_error(rule: Json, key_type: str, stores: Sequence[Mapping[str, str]], replicas: int) -> str:
    """Return PD's error message for an invalid rule, or an empty string. `stores` holds each store's labels."""
    for name in ("start_key", "end_key"):
        if not re.fullmatch("([0-9a-fA-F]{2})*", rule[name]):
            return f"[PD:hex:ErrHexDecodingString]decode string {rule[name]} error"
    start, end = (bytes.fromhex(rule[name]) for name in ("start_key", "end_key"))
    if end and end <= start:
        return f"{CONTENT_ERROR_PREFIX} endKey should be greater than startKey"
    for name, key in (("start", start), ("end", end)):
        if key and key_type in ("table", "txn") and (mistake := _find_key_encoding_error(key)):
            return f"{CONTENT_ERROR_PREFIX} {name} key should be encoded in {key_type} mode: {mistake}"
    role, count = rule["role"], rule["count"]
    constraints = rule.get("label_constraints", [])
    unknown = next(
        (constraint.get("op", "") for constraint in constraints if constraint.get("op") not in CONSTRAINT_OPS), None
    )
    rules = (
        (rule["group_id"], "group ID should not be empty"),
        (rule["id"], "ID should not be empty"),
        (role in ("voter", "leader", "follower", "learner"), f"invalid role {role}"),
        (count > 0, f"invalid count {count}"),
        (role != "leader" or count <= 1, f"define multiple leaders by count {count}"),
        (not rule["is_witness"] or count <= replicas // 2, f"define too many witness by count {count}"),
        (unknown is None, f"invalid op {unknown}"),
        (
            not stores or any(matches_constraints(labels, constraints) for labels in stores),
            f"rule '{rule['id']}' from rule group '{rule['group_id']}' can not match any store",
        ),
    )
    return next((f"{CONTENT_ERROR_PREFIX} {text}" for holds, text in rules if not holds), "")


def _find_key_encoding_error(key: bytes) -> str:
    if len(key) <= keys.GROUP:
        return "insufficient bytes to decode value"
    try:
        keys.decode(key)
    except keys.BadKey:
        return "invalid marker byte, group bytes " + json.dumps(key[: keys.GROUP + 1].decode("latin-1"))
    return ""


def matches_constraints(labels: Mapping[str, str], constraints: Iterable[Json]) -> bool:
    """True if a store with these labels satisfies a rule's label constraints."""
    wanted = list(constraints)
    named = {each.get("key") for each in wanted}
    if any((key.startswith("$") or key in EXCLUSIVE_LABELS) and key not in named for key in labels):
        return False
    return all(_matches_constraint(labels.get(each.get("key", ""), ""), each) for each in wanted)


def _matches_constraint(value: str, constraint: Json) -> bool:
    named = value in constraint.get("values", [])
    return {
        "in": bool(value) and named,
        "notIn": not value or not named,
        "exists": bool(value),
        "notExists": not value,
    }.get(constraint.get("op", ""), False)


# ---- the rule set ----


class PlacementRuleSet(Struct):
    """All placement rules and rule groups. The set is validated as a whole after each change and stored as JSON."""

    rules: dict[RuleKey, Json]
    groups: dict[str, Json]  # only groups that have rules or that set `index` or `override`

    @classmethod
    def from_settings(cls, settings: Mapping[str, str], placing: PlacementSettings) -> PlacementRuleSet:
        kept = settings.get(PLACEMENT_RULES_KEY)
        if kept is None:
            return cls({(GROUP, RULE): default_rule(placing)}, {GROUP: {"id": GROUP}})
        stored = json.loads(kept)
        rules = {(rule["group_id"], rule["id"]): rule for rule in stored["rules"]}
        return cls(rules, {group["id"]: group for group in stored["groups"]})

    def to_json(self) -> str:
        return json.dumps({"rules": list(self.rules.values()), "groups": list(self.groups.values())})

    # ---- queries ----

    def _sort_key(self, rule: Json) -> tuple[int, str, int, str]:
        group = self.groups.get(rule["group_id"], {})
        return group.get("index", 0), rule["group_id"], rule.get("index", 0), rule["id"]

    def sorted(self, rules: Iterable[Json] | None = None) -> list[Json]:
        return sorted(self.rules.values() if rules is None else rules, key=self._sort_key)

    def rules_in_group(self, group: str) -> list[Json]:
        return self.sorted(rule for rule in self.rules.values() if rule["group_id"] == group)

    def all_groups(self) -> list[Json]:
        return sorted(self.groups.values(), key=lambda group: (group.get("index", 0), group["id"]))

    def bundle(self, name: str) -> Json:
        """Return a group and its rules in PD's rule bundle format."""
        group = self.groups.get(name, {})
        return {
            "group_id": name,
            "group_index": group.get("index", 0),
            "group_override": group.get("override", False),
            "rules": (self.rules_in_group(name) if name in self.groups else []) or None,
        }

    def rules_for_key(self, key: bytes) -> list[Json]:
        return self.sorted(rule for rule in self.rules.values() if _covers_key(rule, key))

    def effective_rules(self, rules: Sequence[Json]) -> list[Json]:
        """Filter a sorted list of rules, dropping any that a later rule or group overrides."""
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

    def rules_for_range(self, start: bytes, end: bytes) -> list[Json] | None:
        """Return the effective rules for a key range, or None if the range crosses a rule boundary."""
        if any(start < cut and (not end or cut < end) for cut in self._boundary_keys()):
            return None
        return self.effective_rules(self.rules_for_key(start))

    def _boundary_keys(self) -> list[bytes]:
        ends = {bytes.fromhex(rule[name]) for rule in self.rules.values() for name in ("start_key", "end_key")}
        return sorted(ends | {b""})

    @property
    def sole_voter_rule(self) -> Json:
        """The only placement rule, if there is exactly one and it places voters for all keys. Otherwise None.

        The emulator's scheduling follows a placement rule only in this case.
        """
        rule = next(iter(self.rules.values())) if len(self.rules) == 1 else None
        is_plain = rule is not None and rule["role"] == "voter" and not rule["start_key"] and not rule["end_key"]
        return rule if is_plain else None

    # ---- changes ----

    def with_change(self, change: Callable[[PlacementRuleSet], None], now_s: int) -> PlacementRuleSet:
        """Return a copy with `change` applied. Raise `RuleRefused` if a key range would have no rule or no voter."""
        wanted = PlacementRuleSet(dict(self.rules), dict(self.groups))
        change(wanted)
        rules: dict[RuleKey, Json] = {}
        for name, given in wanted.rules.items():
            known, rule = self.rules.get(name), _normalise_rule(given)
            if known is None:
                rule = rule | {"version": 0, "create_timestamp": now_s}
            elif rule != known:
                since = known.get("create_timestamp", 0)
                rule = rule | {"version": known.get("version", 0) + 1, "create_timestamp": since}
            rules[name] = _normalise_rule(rule)
        used = {group for group, _ in rules}
        groups = {name: group for name, group in wanted.groups.items() if len(group) > 1}
        made = PlacementRuleSet(rules, groups | {name: {"id": name} for name in sorted(used) if name not in groups})
        made._validate()
        return made

    def _validate(self) -> None:
        if not self.rules:
            raise RuleRefused(f"{BUILD_ERROR_PREFIX} no rule left", 500)
        cuts = self._boundary_keys()
        for start, end in zip(cuts, [*cuts[1:], b""], strict=True):
            place = f"for range {{{start.hex().upper()}, {end.hex().upper()}}}"
            rules = self.rules_for_key(start)
            if not rules:
                raise RuleRefused(f"{BUILD_ERROR_PREFIX} no rule {place}", 500)
            counts = {
                role: sum(r["count"] for r in self.effective_rules(rules) if r["role"] == role)
                for role in LEADER_ELIGIBLE_ROLES
            }
            if counts["leader"] > 1:
                raise RuleRefused(f"{BUILD_ERROR_PREFIX} multiple leader replicas {place}", 500)
            if sum(counts.values()) < 1:
                raise RuleRefused(f"{BUILD_ERROR_PREFIX} needs at least one leader or voter {place}", 500)

    def put(self, rule: Json) -> None:
        self.rules[rule["group_id"], rule["id"]] = rule

    def put_group(self, name: str, index: int, *, override: bool) -> None:
        self.groups[name] = (
            {"id": name} | ({"index": index} if index else {}) | ({"override": True} if override else {})
        )

    def drop(self, is_dropped: Callable[[str, str], bool]) -> None:
        self.rules = {name: rule for name, rule in self.rules.items() if not is_dropped(*name)}

    def drop_groups(self, is_dropped: Callable[[str], bool]) -> None:
        """Delete the matching groups and their rules."""
        self.drop(lambda group, _: is_dropped(group))
        self.groups = {name: group for name, group in self.groups.items() if not is_dropped(name)}


def _covers_key(rule: Json, key: bytes) -> bool:
    start, end = bytes.fromhex(rule["start_key"]), bytes.fromhex(rule["end_key"])
    return start <= key and (not end or key < end)


def default_rule(placing: PlacementSettings) -> Json:
    """Build the default placement rule from the replication settings."""
    return _normalise_rule(
        FIELD_DEFAULTS
        | {"group_id": GROUP, "id": RULE, "role": "voter", "count": placing.max_replicas}
        | {"location_labels": list(placing.location_labels), "isolation_level": placing.isolation_level}
    )


# ---- keeping the default rule in sync with the replication settings ----


def find_replication_change_error(book: PlacementRuleSet, before: PlacementSettings, after: PlacementSettings) -> str:
    """Return PD's error message if the replication settings cannot be changed, or an empty string if they can.

    A change that affects the default rule is allowed only while that rule still matches the old settings.
    """
    if not after.enable_placement_rules or default_rule(before) == default_rule(after):
        return ""
    rule = book.rules.get((GROUP, RULE))
    if rule is None or rule["start_key"] or rule["end_key"]:
        return NOT_ONLY_DEFAULT
    own = default_rule(before)
    return "" if all(rule.get(field) == own.get(field) for field in DERIVED_FIELDS) else NOT_CONSISTENT


def sync_default_rule(book: PlacementRuleSet, after: PlacementSettings) -> PlacementRuleSet:
    """Return a copy of the rule set with the default rule updated to match the new settings."""
    made = default_rule(after)
    rule = book.rules[GROUP, RULE] | {field: made.get(field) for field in DERIVED_FIELDS}
    return book.with_change(lambda wanted: wanted.put(rule), now_s=0)
