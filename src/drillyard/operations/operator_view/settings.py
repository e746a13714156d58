"""Hides a store's `emulator.*` settings.

TiKV ignores settings that it does not know. What an operator writes to the table `emulator` is therefore kept in a
table that the emulated store ignores too, and is shown under the name that the operator used.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

V = TypeVar("V")

_TABLE = "emulator"
_IGNORED = "emulator.ignored."


def name_in_file(setting: str) -> str:
    """Return the name under which an operator's setting is stored in a store's configuration file."""
    return _IGNORED + setting if setting.partition(".")[0] == _TABLE else setting


def name_for_operator(setting: str) -> str:
    return setting.removeprefix(_IGNORED)


def visible_settings(config: Mapping[str, V]) -> dict[str, V]:
    return {
        name_for_operator(name): value
        for name, value in config.items()
        if name.startswith(_IGNORED) or not name.startswith(f"{_TABLE}.")
    }
