"""Suggest what a drill file's author meant by a state key that is not in the table."""

from __future__ import annotations

from drillyard.inputs.limits import short_repr
from drillyard.inputs.records import closest_names
from drillyard.model.state.entry import PLACEHOLDER
from drillyard.model.state.lookup import ENTRIES, find_entry


def describe_unknown_key(key: str) -> str:
    """Return a warning with a suggestion, or "" if the key is in the table."""
    if find_entry(key):
        return ""
    patterns = [entry.pattern for entry in ENTRIES if entry.prefix == key.partition(".")[0]]
    spellings = [_with_names_of(key, pattern) for pattern in patterns]
    guesses = closest_names(key, spellings) or spellings
    return f"unknown state key {short_repr(key)}, which is always absent; did you mean {' or '.join(guesses)}?"


def _with_names_of(key: str, pattern: str) -> str:
    """Fill in the pattern's placeholders with what `key` has in the same positions, as far as it has anything."""
    words = pattern.split(".")
    given = dict(enumerate(key.split(".", len(words) - 1)))
    return ".".join(given.get(at) or word if PLACEHOLDER.fullmatch(word) else word for at, word in enumerate(words))
