"""Region label rules: validation, storage and lookup.

Formats and messages match PD 8.1. Each keyspace has an implicit rule, which clients can change or delete. A rule
labels a region only if the region lies entirely within one of the rule's key ranges. Import tools use the label
`schedule=deny` to exempt regions from schedulers and merges.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from drillyard.emulator.placement.config_schema import GoConfigField, SettingRefused, parse_go_duration
from drillyard.emulator.placement.keyspaces import key_ranges
from drillyard.wire import metapb

Json = Any
# Key in the replicated settings. The value maps rule ids to rules, with null for a deleted keyspace rule.
LABEL_RULES_KEY = "region-labels"
CONTENT_ERROR_PREFIX = "[PD:region:ErrRegionRuleContent]invalid region rule content,"
RANGE_FIELDS = ("start_key", "end_key")
START_AT_FORMAT = "%a %b %d %H:%M:%S UTC %Y"  # format of `start_at` in a label with a TTL


def load_label_rules(settings: Mapping[str, str], keyspaces: Iterable[int], now_s: int) -> dict[str, Json]:
    """Return the label rules by id, omitting expired labels."""
    usual: dict[str, Json] = {f"keyspaces/{keyspace}": _keyspace_rule(keyspace) for keyspace in keyspaces}
    rules: dict[str, Json] = usual | json.loads(settings.get(LABEL_RULES_KEY, "{}"))
    living = {}
    for name, rule in rules.items():
        labels = [each for each in rule["labels"] if now_s <= _expiry_time(each)] if rule is not None else []
        if labels:
            living[name] = rule | {"labels": labels}
    return living


def updated_rules_json(settings: Mapping[str, str], sets: Sequence[Json], deletes: Sequence[str]) -> str:
    """Return the JSON to store after setting the rules in `sets` and deleting the ids in `deletes`."""
    kept: dict[str, Json] = json.loads(settings.get(LABEL_RULES_KEY, "{}"))
    kept |= dict.fromkeys(deletes) | {rule["id"]: rule for rule in sets}
    return json.dumps({name: rule for name, rule in kept.items() if rule is not None or name.startswith("keyspaces/")})


def _keyspace_rule(keyspace_id: int) -> Json:
    ranges = [{"start_key": start.hex(), "end_key": end.hex()} for start, end in key_ranges(keyspace_id)]
    labels = [{"key": "id", "value": str(keyspace_id)}]
    return {"id": f"keyspaces/{keyspace_id}", "index": 0, "labels": labels, "rule_type": "key-range", "data": ranges}


# ---- parsing client input ----


def parse_label_rule(given: Mapping[str, Json], now_s: int) -> Json:
    """Parse and validate a label rule. Raise `SettingRefused` with PD's message if it is invalid."""
    rule: Json = {"id": "", "index": 0, "labels": None, "rule_type": "", "data": None}
    for name, kind in (("id", "string"), ("index", "int"), ("rule_type", "string")):
        if given.get(name) is not None:
            rule[name] = GoConfigField("LabelRule", name, kind).parse(given[name])
    if not rule["id"]:
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} empty rule id")
    labels = given.get("labels")
    if not isinstance(labels, list) or not labels:
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} no region labels")
    rule["labels"] = [_parse_label(label if isinstance(label, dict) else {}, now_s) for label in labels]
    if all(_expiry_time(each) < now_s for each in rule["labels"]):
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} region label with expired ttl")
    if rule["rule_type"] != "key-range":
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} invalid rule type: {rule['rule_type']}")
    data = given.get("data")
    if not isinstance(data, list):
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} invalid rule type: {_go_type(data)}")
    if not data:
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} no key ranges")
    return rule | {"data": [_parse_key_range(each) for each in data]}


def _parse_label(given: Mapping[str, Json], now_s: int) -> Json:
    label = {}
    for name in ("key", "value", "ttl", "start_at"):
        if given.get(name) is not None:
            label[name] = GoConfigField("RegionLabel", name, "string").parse(given[name])
    for name in ("key", "value"):
        if not label.get(name):
            raise SettingRefused(f"{CONTENT_ERROR_PREFIX} empty region label {name}")
    if label.get("ttl"):
        label.setdefault("start_at", datetime.fromtimestamp(now_s, UTC).strftime(START_AT_FORMAT))
        try:
            parse_go_duration(label["ttl"])
            datetime.strptime(label["start_at"], START_AT_FORMAT)
        except (SettingRefused, ValueError) as error:
            raise SettingRefused(f"{CONTENT_ERROR_PREFIX} region label with invalid ttl info {error}") from error
    return {name: value for name, value in label.items() if value}


def _parse_key_range(given: Json) -> Json:
    if not isinstance(given, dict):
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} invalid rule type: *reflect.rtype")
    for name, shown in (("start_key", "startKey"), ("end_key", "endKey")):
        if not isinstance(given.get(name), str):
            found = "<nil>" if given.get(name) is None else "*reflect.rtype"
            raise SettingRefused(f"{CONTENT_ERROR_PREFIX} invalid {shown} type: {found}")
        if not re.fullmatch("([0-9a-fA-F]{2})*", given[name]):
            raise SettingRefused(f"[PD:hex:ErrHexDecodingString]decode string {given[name]} error")
    start, end = bytes.fromhex(given["start_key"]), bytes.fromhex(given["end_key"])
    if end and end <= start:
        raise SettingRefused(f"{CONTENT_ERROR_PREFIX} endKey should be greater than startKey")
    return {"start_key": given["start_key"], "end_key": given["end_key"]}


def _go_type(value: Json) -> str:
    kinds = ((type(None), "<nil>"), (dict, "map[string]interface {}"), (str, "string"), (bool, "bool"))
    return next((name for kind, name in kinds if isinstance(value, kind)), "float64")


def _expiry_time(label: Mapping[str, str]) -> float:
    if not label.get("ttl"):
        return float("inf")
    began = datetime.strptime(label["start_at"], START_AT_FORMAT).replace(tzinfo=UTC)
    return began.timestamp() + parse_go_duration(label["ttl"]) / 10**9


# ---- label lookup ----


def labels_for_region(rules: Mapping[str, Json], region: metapb.Region) -> dict[str, str]:
    """Return a region's labels. If several rules set the same label, the rule with the highest index wins."""
    cuts = {bytes.fromhex(part[name]) for rule in rules.values() for part in rule["data"] for name in RANGE_FIELDS}
    if any(region.start_key < cut and (not region.end_key or cut < region.end_key) for cut in cuts):
        return {}
    found: dict[str, tuple[int, str]] = {}
    for rule in rules.values():
        if not any(_range_contains(part, region.start_key) for part in rule["data"]):
            continue
        for label in rule["labels"]:
            if label["key"] not in found or found[label["key"]][0] < rule["index"]:
                found[label["key"]] = rule["index"], label["value"]
    return {key: value for key, (_, value) in sorted(found.items())}


def _range_contains(part: Mapping[str, str], key: bytes) -> bool:
    start, end = (bytes.fromhex(part[name]) for name in RANGE_FIELDS)
    return start <= key and (not end or key < end)


def is_scheduling_denied(settings: Mapping[str, str], region: metapb.Region, now_s: int) -> bool:
    """True if the region has the label `schedule=deny`, which exempts it from schedulers and merges."""
    kept = settings.get(LABEL_RULES_KEY)
    if kept is None or "schedule" not in kept:
        return False
    return labels_for_region(_load_cached_rules(kept, now_s), region).get("schedule", "").lower() == "deny"


@lru_cache(maxsize=4)
def _load_cached_rules(kept: str, now_s: int) -> dict[str, Json]:
    return load_label_rules({LABEL_RULES_KEY: kept}, (), now_s)
