"""Builds the GET /config response, with all of TiKV's keys (`shown_keys.txt`) in TiKV's value formats.

Keys that the emulator implements show their effective value. Other keys show the configured value or TiKV's default.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

from msgspec import Struct

from drillyard.emulator.host.config_files import VALUE_PARSERS, load_known_keys
from drillyard.emulator.tikv.configuration import KNOWN_KEYS, TikvConfig, format_address, split_limits

_SIZE_UNITS = (("PiB", 50), ("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10))
_TIME_UNITS = (("d", 86_400 * 10**6), ("h", 3_600 * 10**6), ("m", 60 * 10**6), ("s", 10**6), ("ms", 1_000), ("us", 1))
_LEVEL_NAMES = {"warning": "warn", "critical": "fatal"}


class ConfigKeyInfo(Struct, frozen=True):
    kind: str  # one of `VALUE_PARSERS`
    default: Any  # sizes in bytes, durations in seconds
    is_online: bool
    is_hidden: bool


@cache
def load_config_keys() -> dict[str, ConfigKeyInfo]:
    """Load the key table from `shown_keys.txt`. This happens on first use rather than at start-up."""
    kinds, found = load_known_keys(KNOWN_KEYS), {}
    for line in Path(__file__).with_name("shown_keys.txt").read_text(encoding="utf-8").splitlines():
        if not line.startswith("#"):
            access, name, *rest = line.split(maxsplit=2)
            kind, default = kinds.get(name, "any"), json.loads(rest[0]) if rest else None
            if default is not None and kind in ("size", "duration"):
                default = VALUE_PARSERS[kind](default)
            found[name] = ConfigKeyInfo(kind, default, access == "online", access == "hidden")
    return found


def all_values(configuration: TikvConfig) -> dict[str, Any]:
    """Return the value of every key that GET /config reports."""
    keys = load_config_keys()
    given = {
        name: VALUE_PARSERS[keys[name].kind](value) for name, value in configuration.others.items() if name in keys
    }
    defaults = {name: key.default for name, key in keys.items()}
    return defaults | _derived_defaults(configuration) | given | _effective_values(configuration)


def _derived_defaults(configuration: TikvConfig) -> dict[str, Any]:
    keys, memory, data = configuration.keys, configuration.memory_quota, Path(configuration.data_dir)
    lease_s, ticks = keys["raftstore.raft-store-max-leader-lease"], keys["raftstore.raft-election-timeout-ticks"]
    return {
        "memory-usage-limit": memory * 75 // 100,
        "raft-engine.memory-limit": memory * 15 // 100,
        "raft-engine.dir": str(data / "raft-engine"),
        "log-backup.temp-path": str(data / "log-backup-temp"),
        "raftstore.raftdb-path": str(data / "raft"),
        "raftstore.check-leader-lease-interval": lease_s / 4,
        "raftstore.renew-leader-lease-advance-duration": lease_s / 4,
        "raftstore.region-split-check-diff": keys["coprocessor.region-split-size"] // 16,
        "raftstore.raft-min-election-timeout-ticks": ticks,
        "raftstore.raft-max-election-timeout-ticks": 2 * ticks,
    }


def _effective_values(configuration: TikvConfig) -> dict[str, Any]:
    limits = split_limits(configuration.keys)
    return configuration.keys | {
        "log.level": _LEVEL_NAMES.get(configuration.log_level, configuration.log_level),
        "log.file.filename": configuration.log_file or "",
        "server.addr": format_address(configuration.address),
        "server.advertise-addr": configuration.advertised,
        "server.status-addr": format_address(configuration.status) if configuration.status is not None else "",
        "server.advertise-status-addr": configuration.status_advertised,
        "server.labels": configuration.labels,
        "pd.endpoints": [str(endpoint) for endpoint in configuration.pd],
        "storage.data-dir": configuration.data_dir,
        "coprocessor.region-max-size": limits.max_bytes,
        "coprocessor.region-max-keys": limits.max_keys,
    }


def config_document(values: Mapping[str, Any], *, is_full: bool) -> dict[str, Any]:
    """Convert dotted keys into nested tables. Hidden keys are included only if `is_full` is set."""
    document: dict[str, Any] = {}
    for name, key in load_config_keys().items():
        if is_full or not key.is_hidden:
            table = document
            *path, last = name.split(".")
            for part in path:
                table = table.setdefault(part, {})
            table[last] = _format_value(key.kind, values[name])
    return document


def _format_value(kind: str, value: Any) -> Any:
    if value is None:
        return None
    if kind == "size":
        return _format_size(value)
    if kind == "duration":
        return _format_duration(value)
    return float(value) if kind == "number" else value


def _format_size(size: int) -> str:
    if not size:
        return "0KiB"
    return next((f"{size >> shift}{unit}" for unit, shift in _SIZE_UNITS if size % (1 << shift) == 0), f"{size}B")


def _format_duration(seconds: float) -> str:
    text, left_us = "", round(seconds * 10**6)
    for unit, unit_us in _TIME_UNITS:
        count, left_us = divmod(left_us, unit_us)
        if count:
            text += f"{count}{unit}"
    return text or "0s"
