"""The configuration while the store runs: what POST /config may change, and how a change is refused.

Rules: a change is taken whole or not at all, and is in effect when it is answered. TiKV's keys may change
(`shown_keys.txt`), within TiKV's limits (`config_limits`). Those without an effect here are kept and shown. A change is
not written to the file: the next start has what the file says.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from drillyard.emulator.host.config_files import KINDS, known_keys
from drillyard.emulator.tikv.config_limits import check_limits
from drillyard.emulator.tikv.configuration import KEYS, KNOWN_KEYS, TikvConfig
from drillyard.emulator.tikv.shown_config import all_values, config_document, shown_keys
from drillyard.inputs.documents import checked

_PARSERS = {key.name: key.parse for key in KEYS}  # of the keys that have an effect


class ConfigRefused(Exception):
    """Why nothing was changed, as Rust shows it."""


class OnlineConfig:
    """`apply` puts a changed configuration into effect."""

    def __init__(self, configuration: TikvConfig, apply: Callable[[TikvConfig], None]) -> None:
        self._at_start = self._now = configuration
        self._changes: dict[str, Any] = {}
        self._apply = apply

    @property
    def values(self) -> Mapping[str, Any]:
        """Of the keys that have an effect."""
        return self._now.keys

    def document(self, *, is_full: bool) -> dict[str, Any]:
        kept = {name: value for name, value in self._changes.items() if name not in _PARSERS}
        return config_document(all_values(self._now) | kept, is_full=is_full)

    def change(self, asked: Mapping[str, str]) -> list[str]:
        """Returns the changed keys that have no effect here."""
        named = {_online_key(name): text for name, text in asked.items()}
        changes = {name: _parsed(name, text) for name, text in named.items()}
        try:
            check_limits(all_values(self._at_start) | self._changes | changes, changes)
        except ValueError as error:
            raise ConfigRefused(_shown(str(error))) from error
        keys = self._now.keys | {name: value for name, value in changes.items() if name in _PARSERS}
        self._now = replace(self._now, keys=keys, log_level=changes.get("log.level", self._now.log_level))
        self._changes |= changes
        self._apply(self._now)
        return [name for name in changes if name not in _PARSERS]


def _online_key(asked: str) -> str:
    """The key in its usual spelling. A refusal names the first part of it that is unknown or fixed."""
    parts = asked.replace("_", "-").split(".")
    parts[0] = parts[0].replace("raft-store", "raftstore")
    online = [name for name, key in shown_keys().items() if key.is_online]
    if (name := ".".join(parts)) in online:
        return name
    for count, part in enumerate(parts, 1):
        prefix, field = ".".join(parts[:count]) + ".", part.replace("-", "_")
        if not any(f"{name}.".startswith(prefix) for name in online):
            is_known = any(f"{name}.".startswith(prefix) for name in known_keys(KNOWN_KEYS))
            raise ConfigRefused(
                _shown(f"config {field} can not be changed" if is_known else f"unexpect fields: {field}")
            )
    raise ConfigRefused(_shown(f"{asked} is a table: name one of its keys"))


def _parsed(name: str, text: str) -> Any:
    kind = shown_keys()[name].kind
    parse: Callable[[str], Any] = _PARSERS.get(name) or (float if kind == "number" else KINDS[kind])
    refusal = ConfigRefused(_shown(f"failed to parse: {text}"))
    try:
        value = parse(text.strip('"'))
    except (ValueError, OverflowError) as error:
        raise refusal from error
    is_signed = kind == "number" or name.startswith(("rocksdb.", "raftdb."))
    if isinstance(value, int | float) and not (-(1 << 31) if is_signed else 0) <= value < 1 << 64:
        raise refusal
    return value


def decode(body: bytes) -> dict[str, str]:
    """The names and values of a request's body; raises ConfigRefused for what is none."""
    try:
        document = checked(json.loads(body), "the body")
    except (RecursionError, ValueError) as error:  # broken UTF-8 is one too
        raise ConfigRefused(f'Error("{error}")') from error
    if not isinstance(document, dict):
        raise ConfigRefused(_shown("wrong format"))
    return {name: _text(value) for name, value in document.items()}


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float | str):
        return str(value)
    raise ConfigRefused(_shown("array type are not supported" if isinstance(value, list) else "wrong format"))


def _shown(text: str) -> str:
    """As Rust shows an error that is a text."""
    return json.dumps(text, ensure_ascii=False)
