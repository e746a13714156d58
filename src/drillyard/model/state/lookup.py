"""Find the entries of the table of state keys."""

from __future__ import annotations

from functools import lru_cache

from drillyard.model.state import keys
from drillyard.model.state.entry import KeyKind, StateKey, StatePart, When

ENTRIES = tuple(entry for entry in vars(keys).values() if isinstance(entry, StateKey))
SETTING_PREFIXES = tuple(dict.fromkeys(entry.prefix for entry in ENTRIES if entry.kind is KeyKind.SETTING))
FACT_PREFIXES = tuple(dict.fromkeys(entry.prefix for entry in ENTRIES if entry.kind is KeyKind.FACT))
_SETTING_PREFIX_SET = frozenset(SETTING_PREFIXES)


@lru_cache(maxsize=4096)
def find_entry(key: str) -> tuple[StateKey, tuple[str, ...]] | None:
    """Return the entry of a key and the names in it, or None for a misspelt key or a key from a newer version."""
    for entry in ENTRIES:
        if (names := entry.names_in(key)) is not None and all(names):
            return entry, names
    return None


def is_setting(key: str) -> bool:
    """True if the key, or a glob for keys, has the prefix of a setting."""
    return key.partition(".")[0] in _SETTING_PREFIX_SET


def parts_read(when: When) -> list[StatePart]:
    """Return the parts that have keys which are read at these times."""
    return [part for part in StatePart if any(entry.part is part and entry.when is when for entry in ENTRIES)]
