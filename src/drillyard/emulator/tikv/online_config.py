"""Online configuration changes through POST /config.

A change is atomic and takes effect before the response is sent. The same keys can be changed as in TiKV
(`shown_keys.txt`), within the same limits (`config_limits`). Keys that the emulator ignores are still stored and
shown by GET /config. Changes are not written to the configuration file, so a restart reverts them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from drillyard.emulator.host.config_files import VALUE_PARSERS, load_known_keys
from drillyard.emulator.host.http import json_bytes
from drillyard.emulator.tikv.config_limits import check_limits
from drillyard.emulator.tikv.config_view import all_values, config_document, load_config_keys
from drillyard.emulator.tikv.configuration import KEYS, KNOWN_KEYS, TikvConfig
from drillyard.inputs.documents import validate_document

_PARSERS = {key.name: key.parse for key in KEYS}  # only for the keys that the emulator implements


class ConfigChangeRejected(Exception):
    """A configuration change was rejected. The message is in Rust's Debug format."""


class OnlineConfig:
    """The configuration of a running store. `apply` is called with the new configuration after each change."""

    def __init__(self, configuration: TikvConfig, apply: Callable[[TikvConfig], None]) -> None:
        self._initial = self._current = configuration
        self._changes: dict[str, Any] = {}
        self._encoded: dict[bool, bytes] = {}
        self._apply = apply

    @property
    def values(self) -> Mapping[str, Any]:
        """The current values of the keys that the emulator implements."""
        return self._current.keys

    @property
    def memory_quota(self) -> int:
        return self._current.memory_quota

    def encoded_document(self, *, is_full: bool) -> bytes:
        """Return `document` as JSON. It has about a thousand keys, so it is built only once after each change."""
        if is_full not in self._encoded:
            self._encoded[is_full] = json_bytes(self.document(is_full=is_full))
        return self._encoded[is_full]

    def document(self, *, is_full: bool) -> dict[str, Any]:
        kept = {name: value for name, value in self._changes.items() if name not in _PARSERS}
        return config_document(all_values(self._current) | kept, is_full=is_full)

    def change(self, asked: Mapping[str, str]) -> list[str]:
        """Validate and apply a change. Return the changed keys that the emulator ignores."""
        named = {_normalise_online_key(name): text for name, text in asked.items()}
        changes = {name: _parse_value(name, text) for name, text in named.items()}
        try:
            check_limits(all_values(self._initial) | self._changes | changes, changes)
        except ValueError as error:
            raise ConfigChangeRejected(_rust_debug_string(str(error))) from error
        keys = self._current.keys | {name: value for name, value in changes.items() if name in _PARSERS}
        self._current = replace(self._current, keys=keys, log_level=changes.get("log.level", self._current.log_level))
        self._changes |= changes
        self._encoded.clear()
        self._apply(self._current)
        return [name for name in changes if name not in _PARSERS or name in self._current.inactive_keys]


def _normalise_online_key(asked: str) -> str:
    """Return the canonical spelling of a key that can be changed online.

    For any other key, raise `ConfigChangeRejected`. The error names the first part of the dotted key that is unknown
    or immutable.
    """
    parts = asked.replace("_", "-").split(".")
    parts[0] = parts[0].replace("raft-store", "raftstore")
    online = [name for name, key in load_config_keys().items() if key.is_online]
    if (name := ".".join(parts)) in online:
        return name
    for count, part in enumerate(parts, 1):
        prefix, field = ".".join(parts[:count]) + ".", part.replace("-", "_")
        if not any(f"{name}.".startswith(prefix) for name in online):
            is_known = any(f"{name}.".startswith(prefix) for name in load_known_keys(KNOWN_KEYS))
            raise ConfigChangeRejected(
                _rust_debug_string(f"config {field} can not be changed" if is_known else f"unexpect fields: {field}")
            )
    raise ConfigChangeRejected(_rust_debug_string(f"{asked} is a table: specify one of its keys"))


def _parse_value(name: str, text: str) -> Any:
    kind = load_config_keys()[name].kind
    parse: Callable[[str], Any] = _PARSERS.get(name) or (float if kind == "number" else VALUE_PARSERS[kind])
    refusal = ConfigChangeRejected(_rust_debug_string(f"failed to parse: {text}"))
    try:
        value = parse(text.strip('"'))
    except (ValueError, OverflowError) as error:
        raise refusal from error
    is_signed = kind == "number" or name.startswith(("rocksdb.", "raftdb."))
    if isinstance(value, int | float) and not (-(1 << 31) if is_signed else 0) <= value < 1 << 64:
        raise refusal
    return value


def parse_config_request(body: bytes) -> dict[str, str]:
    """Parse a JSON request body into keys and string values. Raises `ConfigChangeRejected` if it is malformed."""
    try:
        document = validate_document(json.loads(body), "the body")
    except (RecursionError, ValueError) as error:  # ValueError also covers invalid UTF-8
        raise ConfigChangeRejected(f'Error("{error}")') from error
    if not isinstance(document, dict):
        raise ConfigChangeRejected(_rust_debug_string("wrong format"))
    return {name: _stringify_value(value) for name, value in document.items()}


def _stringify_value(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float | str):
        return str(value)
    raise ConfigChangeRejected(
        _rust_debug_string("array type are not supported" if isinstance(value, list) else "wrong format")
    )


def _rust_debug_string(text: str) -> str:
    """Quote an error message in the way that Rust's Debug format quotes a string."""
    return json.dumps(text, ensure_ascii=False)
