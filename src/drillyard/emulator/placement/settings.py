"""The `schedule` and `replication` settings that affect the emulator's scheduling, with their defaults and parsers.

Names and defaults match PD 8.1. `PlacementSettings` holds the typed values. The `config_schema` module also covers
the settings that have no effect. That module validates each value before replication, so values read from the
replicated state can be trusted. Startup options and the `/config` response are handled in `config`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

Json = Any
SECOND_NS = 10**9
KEYS_PER_MIB = 10_000
VALID_LOG_LEVELS = ("fatal", "error", "warn", "warning", "debug", "info")
_DURATION_PART = re.compile(r"(\d+(?:\.\d+)?)(ns|us|µs|ms|s|m|h|d)")
_UNITS_NS = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "ms": 10**6,
    "s": SECOND_NS,
    "m": 60 * SECOND_NS,
    "h": 3600 * SECOND_NS,
    "d": 24 * 3600 * SECOND_NS,
}
_LABEL = re.compile(r"[$]?[A-Za-z0-9]([-A-Za-z0-9_./]*[A-Za-z0-9])?")


def parse_duration(text: str) -> int | None:
    """Parse a duration such as 1h30m, 10s or 100ms into nanoseconds. Return None if it is invalid."""
    parts = _DURATION_PART.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        return None
    return round(sum(float(number) * _UNITS_NS[unit] for number, unit in parts))


def format_go_duration(nanoseconds: int) -> str:
    """Format a duration as Go does, for example 10m0s, 1m20.5s, 500ms or 0s."""
    if nanoseconds == 0:
        return "0s"
    sign, rest = ("-", -nanoseconds) if nanoseconds < 0 else ("", nanoseconds)
    for unit, size in (("ns", 1), ("\u00b5s", 10**3), ("ms", 10**6)):
        if rest < size * 1000:
            return f"{sign}{_format_decimal(rest, size)}{unit}"
    minutes, rest = divmod(rest, 60 * 10**9)
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{sign}{text}{_format_decimal(rest, 10**9)}s"


def _format_decimal(value: int, size: int) -> str:
    whole, part = divmod(value, size)
    digits = len(str(size)) - 1
    return f"{whole}.{part:0{digits}d}".rstrip("0").rstrip(".") if part else str(whole)


# ---- parsers: each converts a JSON value or raises ValueError ----


def _parse_count(value: Json) -> int:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value < 1 << 64:
        raise ValueError("expected a non-negative integer")
    return value


def _parse_replica_count(value: Json) -> int:
    if _parse_count(value) < 1:
        raise ValueError("expected at least 1 replica")
    return int(value)


def _parse_ratio(value: Json) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= 1:
        raise ValueError("expected a number from 0 to 1")
    return float(value)


def _parse_non_negative(value: Json) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not value >= 0:
        raise ValueError("expected a non-negative number")
    return float(value)


def _parse_signed_duration(value: Json) -> int:
    span = parse_duration(value.removeprefix("-")) if isinstance(value, str) else None
    if span is None:
        raise ValueError("expected a duration such as 10s or 1h30m")
    return -span if value.startswith("-") else span


def _parse_bool(value: Json) -> bool:
    """Parse a JSON boolean or the string "true" or "false". PD stores strings, but clients send both forms."""
    if isinstance(value, bool):
        return value
    if value not in ("true", "false"):
        raise ValueError('expected "true" or "false"')
    return bool(value == "true")


def _parse_label_names(value: Json) -> tuple[str, ...]:
    names = value.split(",") if isinstance(value, str) and value else value or []
    if not isinstance(names, list) or not all(isinstance(name, str) and _LABEL.fullmatch(name) for name in names):
        raise ValueError("expected comma-separated label names")
    return tuple(names)


def _parse_label_name(value: Json) -> str:
    if value != "" and (not isinstance(value, str) or not _LABEL.fullmatch(value)):
        raise ValueError("expected a label name")
    return str(value)


def _parse_leader_policy(value: Json) -> str:
    if value not in ("count", "size"):
        raise ValueError('expected "count" or "size"')
    return str(value)


class PlacementSettings(Struct, frozen=True):
    """Scheduling settings, named as in PD. Sizes are in MiB and durations are in nanoseconds."""

    max_replicas: int = 3
    location_labels: tuple[str, ...] = ()
    strictly_match_label: bool = False
    isolation_level: str = ""
    enable_placement_rules: bool = True
    max_snapshot_count: int = 64
    max_pending_peer_count: int = 64
    max_merge_region_size: int = 20
    max_merge_region_keys: int = 0  # 0 means derive the limit from `max_merge_region_size`
    split_merge_interval: int = 3600 * SECOND_NS
    enable_one_way_merge: bool = False
    enable_cross_table_merge: bool = True
    patrol_region_interval: int = 10**7
    max_store_down_time: int = 1800 * SECOND_NS
    leader_schedule_limit: int = 4
    leader_schedule_policy: str = "count"
    region_schedule_limit: int = 2048
    replica_schedule_limit: int = 64
    merge_schedule_limit: int = 8
    hot_region_schedule_limit: int = 4
    hot_region_cache_hits_threshold: int = 3
    tolerant_size_ratio: float = 0.0
    low_space_ratio: float = 0.8
    enable_remove_down_replica: bool = True
    enable_replace_offline_replica: bool = True
    enable_make_up_replica: bool = True
    enable_remove_extra_replica: bool = True
    enable_location_replacement: bool = True
    enable_joint_consensus: bool = True
    halt_scheduling: bool = False
    constraints: tuple[Json, ...] = ()  # store label constraints from the placement rule

    @property
    def merge_key_limit(self) -> int:
        return self.max_merge_region_keys or self.max_merge_region_size * KEYS_PER_MIB


_PARSERS_BY_TYPE: Mapping[type, Callable[[Json], Any]] = {bool: _parse_bool, int: _parse_count, str: _parse_label_name}
_PARSERS_BY_NAME: Mapping[str, Callable[[Json], Any]] = {
    "max-replicas": _parse_replica_count,
    "location-labels": _parse_label_names,
    "split-merge-interval": _parse_signed_duration,
    "patrol-region-interval": _parse_signed_duration,
    "max-store-down-time": _parse_signed_duration,
    "leader-schedule-policy": _parse_leader_policy,
    "tolerant-size-ratio": _parse_non_negative,
    "low-space-ratio": _parse_ratio,
}
_REPLICATION = ("max-replicas", "location-labels", "strictly-match-label", "isolation-level", "enable-placement-rules")


def _build_parsers() -> dict[str, Callable[[Json], Any]]:
    """Return the parser for each setting, keyed by full name."""
    items: dict[str, Callable[[Json], Any]] = {}
    usual = PlacementSettings()
    for field in PlacementSettings.__struct_fields__:
        if field == "constraints":
            continue
        name = field.replace("_", "-")
        section = "replication" if name in _REPLICATION else "schedule"
        items[f"{section}.{name}"] = _PARSERS_BY_NAME.get(name) or _PARSERS_BY_TYPE[type(getattr(usual, field))]
    return items


SETTING_PARSERS = _build_parsers()


def apply_replicated_settings(first: PlacementSettings, kept: Mapping[str, str]) -> PlacementSettings:
    """Return the startup settings (`first`) with the replicated settings (`kept`) applied on top."""
    return override_settings(
        first, {name: SETTING_PARSERS[name](json.loads(text)) for name, text in kept.items() if name in SETTING_PARSERS}
    )


def override_settings(placing: PlacementSettings, values: Mapping[str, Any]) -> PlacementSettings:
    """Return a copy of the settings with `values` applied. The values are already parsed and keyed by full name."""
    return replace(placing, **{_field_name(name): value for name, value in values.items()})


def unpersisted_settings(placing: PlacementSettings, kept: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that are missing from the replicated state, serialised for storage."""
    return {name: json.dumps(_to_json_value(name, placing)) for name in SETTING_PARSERS if name not in kept}


def _to_json_value(name: str, placing: PlacementSettings) -> Json:
    """Return a setting's value in a JSON form that its parser accepts."""
    value = getattr(placing, _field_name(name))
    return f"{value}ns" if SETTING_PARSERS[name] is _parse_signed_duration else value


def _field_name(name: str) -> str:
    return name.partition(".")[2].replace("-", "_")
