"""Schema of PD's configuration sections: each setting's type, and PD's errors for invalid values.

Names, types, limits and messages match PD 8.1, because client programs compare them. An accepted value is stored in
the format that `/config` reports. Some settings are only stored and displayed. The `settings` module defines the
settings that affect the emulator.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.settings import SECOND_NS, format_go_duration, parse_duration

Json = Any
LABEL_FORMAT = "^[$]?[A-Za-z0-9]([-A-Za-z0-9_./]*[A-Za-z0-9])?$"
STRING_TAG_ERROR = "json: invalid use of ,string struct tag, trying to unmarshal"
JSON_TYPE_NAMES = ((bool, "bool"), (str, "string"), (list, "array"), (dict, "object"))


class SettingRefused(Exception):
    """A setting's value was rejected.

    For a type mismatch, `name` is the setting and `kind` is the JSON type received.
    """

    def __init__(self, message: str, kind: str = "", name: str = "") -> None:
        super().__init__(message)
        self.kind = kind
        self.name = name


def json_kind(value: Json) -> str:
    """Return the name that Go's JSON decoder uses for the value's type."""
    return next((name for known, name in JSON_TYPE_NAMES if isinstance(value, known)), "number")


class GoConfigField(Struct, frozen=True):
    """Describes how PD's Go source declares a setting (struct, field and type), for validation and error messages."""

    structure: str
    name: str
    type: str

    def parse(self, value: Json) -> Json:
        """Validate a value and return it in the format that `/config` reports."""
        return TYPE_PARSERS[self.type](self, value)

    def type_error(self, value: Json) -> SettingRefused:
        kind = json_kind(value)
        shown = f"number {json.dumps(value)}" if kind == "number" and self.type != "string" else kind
        text = f"json: cannot unmarshal {shown} into Go struct field {self.structure}.{self.name} of type {self.type}"
        return SettingRefused(text, shown, self.name)


# ---- parsers for each type ----


def _parse_int(item: GoConfigField, value: Json) -> int:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    low, end = (0, 1 << 64) if item.type == "uint64" else (-1 << 63, 1 << 63)
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value < end:
        raise item.type_error(value)
    return value


def _parse_float(item: GoConfigField, value: Json) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise item.type_error(value)
    return value


def _parse_string(item: GoConfigField, value: Json) -> str:
    if not isinstance(value, str):
        raise item.type_error(value)
    return value


def _parse_bool(item: GoConfigField, value: Json) -> bool:
    if not isinstance(value, bool):
        raise item.type_error(value)
    return value


def _parse_quoted_bool(item: GoConfigField, value: Json) -> str:
    """Accept only the strings "true" and "false", as PD does for most boolean settings."""
    if not isinstance(value, str):
        raise SettingRefused(f"{STRING_TAG_ERROR} unquoted value into bool")
    if value not in ("true", "false"):
        raise SettingRefused(f"{STRING_TAG_ERROR} {json.dumps(value)} into bool")
    return value


def _normalise_duration(item: GoConfigField, value: Json) -> str:
    if not isinstance(value, str):
        raise SettingRefused("invalid syntax")
    return format_go_duration(parse_go_duration(value))


def _parse_comma_list(item: GoConfigField, value: Json) -> str:
    if not isinstance(value, str):
        raise SettingRefused("invalid syntax")
    return value


def _parse_string_list(item: GoConfigField, value: Json) -> list[str]:
    if not isinstance(value, list):
        raise item.type_error(value)
    for each in value:
        if not isinstance(each, str):
            raise GoConfigField(item.structure, item.name, "string").type_error(each)
    return value


def parse_go_duration(text: str) -> int:
    """Parse a Go duration into nanoseconds. Raise `SettingRefused` with Go's message if it is invalid."""
    sign, rest = (-1, text[1:]) if text.startswith("-") else (1, text.removeprefix("+"))
    if rest == "0":
        return 0
    quoted = json.dumps(text)
    parts = re.findall(r"(\d+\.?\d*|\.\d+)([^\d.]*)", rest)
    if not parts or "".join(number + unit for number, unit in parts) != rest:
        raise SettingRefused(f"time: invalid duration {quoted}")
    for _, unit in parts:
        if not unit:
            raise SettingRefused(f"time: missing unit in duration {quoted}")
        if unit not in ("ns", "us", "µs", "μs", "ms", "s", "m", "h"):
            raise SettingRefused(f"time: unknown unit {json.dumps(unit)} in duration {quoted}")
    spans = [parse_duration(f"{float(number):f}{unit.replace('μ', 'µ')}") or 0 for number, unit in parts]
    return sign * sum(spans)


TYPE_PARSERS: Mapping[str, Callable[[GoConfigField, Json], Json]] = {
    "uint64": _parse_int,
    "int64": _parse_int,
    "int": _parse_int,
    "float64": _parse_float,
    "string": _parse_string,
    "bool": _parse_bool,
    "flag": _parse_quoted_bool,
    "duration": _normalise_duration,
    "list": _parse_comma_list,
    "[]string": _parse_string_list,
}

# ---- settings by section ----

_SCHEDULE = {
    "uint64": "max-snapshot-count max-pending-peer-count max-merge-region-size max-merge-region-keys "
    "leader-schedule-limit region-schedule-limit witness-schedule-limit replica-schedule-limit merge-schedule-limit "
    "hot-region-schedule-limit hot-region-cache-hits-threshold scheduler-max-waiting-operator "
    "hot-regions-reserved-days",
    "int64": "max-movable-hot-peer-size",
    "float64": "store-balance-rate tolerant-size-ratio low-space-ratio high-space-ratio "
    "slow-store-evicting-affected-store-ratio-threshold",
    "string": "leader-schedule-policy region-score-formula-version store-limit-version",
    "duration": "split-merge-interval switch-witness-interval patrol-region-interval max-store-down-time "
    "max-store-preparing-time hot-regions-write-interval",
    "flag": "enable-one-way-merge enable-cross-table-merge disable-raft-learner disable-remove-down-replica "
    "disable-replace-offline-replica disable-make-up-replica disable-remove-extra-replica "
    "disable-location-replacement enable-remove-down-replica enable-replace-offline-replica enable-make-up-replica "
    "enable-remove-extra-replica enable-location-replacement enable-debug-metrics enable-joint-consensus "
    "enable-tikv-split-region enable-heartbeat-breakdown-metrics enable-diagnostic enable-witness halt-scheduling",
}
_REPLICATION = {
    "uint64": "max-replicas",
    "list": "location-labels",
    "flag": "strictly-match-label enable-placement-rules enable-placement-rules-cache",
    "string": "isolation-level",
}
_SERVER = {
    "flag": "use-region-storage trace-region-flow enable-gogc-tuner block-safe-point-v1",
    "duration": "max-gap-reset-ts min-resolved-ts-persistence-interval",
    "string": "key-type metric-storage dashboard-address",
    "list": "runtime-services",
    "int": "flow-round-by-digit",
    "float64": "server-memory-limit server-memory-limit-gc-trigger gc-tuner-threshold",
}
_KEYSPACE = {"bool": "wait-region-split", "duration": "wait-region-split-timeout check-region-split-interval"}
_DR_AUTO_SYNC = {
    "string": "label-key primary dr",
    "int": "primary-replicas dr-replicas",
    "duration": "wait-store-timeout wait-recover-timeout",
    "flag": "pause-region-split",
}


def _build_fields(
    section: str, structure: str, by_type: Mapping[str, str], within: str = ""
) -> dict[str, GoConfigField]:
    return {
        f"{section}.{name}": GoConfigField(structure, f"{within}{name}", kind)
        for kind, names in by_type.items()
        for name in names.split()
    }


CONFIG_FIELDS: Mapping[str, GoConfigField] = {
    **_build_fields("schedule", "ScheduleConfig", _SCHEDULE),
    **_build_fields("replication", "ReplicationConfig", _REPLICATION),
    **_build_fields("pd-server", "PDServerConfig", _SERVER),
    **_build_fields("replication-mode", "ReplicationModeConfig", {"string": "replication-mode"}),
    **_build_fields("replication-mode.dr-auto-sync", "ReplicationModeConfig", _DR_AUTO_SYNC, "dr-auto-sync."),
    **_build_fields("keyspace", "KeyspaceConfig", _KEYSPACE),
    **_build_fields("micro-service", "MicroServiceConfig", {"flag": "enable-scheduling-fallback"}),
}
DEPRECATED = (
    "disable-raft-learner",
    "disable-remove-down-replica",
    "disable-replace-offline-replica",
    "disable-make-up-replica",
    "disable-remove-extra-replica",
    "disable-location-replacement",
    "store-balance-rate",
)
TTL_SETTINGS = {
    f"schedule.{name}"
    for name in (
        *("max-snapshot-count", "max-merge-region-size", "max-pending-peer-count", "max-merge-region-keys"),
        *("leader-schedule-limit", "region-schedule-limit", "replica-schedule-limit", "merge-schedule-limit"),
        *("hot-region-schedule-limit", "scheduler-max-waiting-operator", "enable-location-replacement"),
        "enable-tikv-split-region",
    )
} | {"default-add-peer", "default-remove-peer"}


def supports_ttl(key: str) -> bool:
    """True if the setting can be set with a TTL."""
    return key in TTL_SETTINGS or key.startswith(("add-peer-", "remove-peer-"))


# ---- section validation ----


def find_section_error(section: str, now: Mapping[str, Json], urls: frozenset[str] = frozenset()) -> str:
    """Return PD's error message for an invalid section, or an empty string. `urls` are the members' client URLs."""
    check = SECTION_VALIDATORS.get(section)
    return "" if check is None else check(now, urls)


def _find_schedule_error(now: Mapping[str, Json], _: frozenset[str]) -> str:
    low, high = now["low-space-ratio"], now["high-space-ratio"]
    policy = now["leader-schedule-policy"]
    rules = (
        (now["tolerant-size-ratio"] >= 0, "tolerant-size-ratio should be non-negative"),
        (0 <= low <= 1, "low-space-ratio should between 0 and 1"),
        (0 <= high <= 1, "high-space-ratio should between 0 and 1"),
        (low > high, "low-space-ratio should be larger than high-space-ratio"),
        (policy in ("count", "size"), f"leader-schedule-policy {policy} is invalid"),
        (
            now.get("slow-store-evicting-affected-store-ratio-threshold", 0) != 0,
            "slow-store-evicting-affected-store-ratio-threshold is not set",
        ),
        *((now.get(name) in (None, "false", 0), f"{name} has already been deprecated") for name in DEPRECATED),
    )
    return next((text for holds, text in rules if not holds), "")


def _find_replication_error(now: Mapping[str, Json], _: frozenset[str]) -> str:
    labels = now["location-labels"].split(",") if now["location-labels"] else []
    for label in labels:
        if not re.fullmatch(LABEL_FORMAT, label):
            return f'{label} does not match format "{LABEL_FORMAT}"'
    if now["isolation-level"] and now["isolation-level"] not in labels:
        return "isolation-level must be one of location-labels or empty"
    if now["max-replicas"] == 0:
        return "[PD:placement:ErrRuleContent]invalid rule content, invalid count 0"
    return ""


def _find_server_error(now: Mapping[str, Json], urls: frozenset[str]) -> str:
    address = now["dashboard-address"]
    if address not in ("auto", "none", *urls):
        return f"{address} is not the client url of any member"
    if now["key-type"] not in ("table", "raw", "txn"):
        return f"key-type {now['key-type']} is invalid"
    if now["flow-round-by-digit"] < 0:
        return "[PD:server:ErrConfigItem]flow round by digit cannot be negative number"
    limits = (
        ("server-memory-limit", 0, 0.99),
        ("server-memory-limit-gc-trigger", 0.5, 0.99),
        ("gc-tuner-threshold", 0, 0.9),
    )
    return next(
        (f"{name} should between {low} and {high}" for name, low, high in limits if not low <= now[name] <= high), ""
    )


def _find_replication_mode_error(now: Mapping[str, Json], _: frozenset[str]) -> str:
    mode = now["replication-mode"]
    named = mode.lower().replace("_", "-")
    if named == "dr-auto-sync":
        return "the emulator supports only the majority replication mode"
    return "" if named == "majority" else f"invalid replication mode: {mode}"


def _find_keyspace_error(now: Mapping[str, Json], _: frozenset[str]) -> str:
    interval, most = (parse_go_duration(now[f"{name}"]) for name in _KEYSPACE["duration"].split()[::-1])
    if not SECOND_NS // 1000 <= interval <= SECOND_NS // 10:
        return "[keyspace] check-region-split-interval should between 1ms and 100ms"
    if interval >= most:
        return "[keyspace] check-region-split-interval should be less than wait-region-split-timeout"
    return ""


SECTION_VALIDATORS: Mapping[str, Callable[[Mapping[str, Json], frozenset[str]], str]] = {
    "schedule": _find_schedule_error,
    "replication": _find_replication_error,
    "pd-server": _find_server_error,
    "replication-mode": _find_replication_mode_error,
    "keyspace": _find_keyspace_error,
}
