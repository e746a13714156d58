"""Resolve the {target} placeholders and the [low, high] ranges in a format 2 file."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from drillyard.inputs.limits import short_repr
from drillyard.inputs.quantities import has_unit, parse_quantity_for_field
from drillyard.inputs.records import suggest

_TARGET = re.compile(r'\{([^{}"]+)\}')  # matches {target}, but not a JSON object
_STATE_KEY = re.compile(r'(?:^|")\$([a-z][^"]*)')


class Targets:
    """The members chosen for each name in [targets]. The methods raise ValueError for an unknown name."""

    def __init__(self, chosen: Mapping[str, tuple[str, ...]]) -> None:
        self.chosen = chosen

    def expand(self, text: str) -> list[str]:
        """Expand the placeholders in `text`, returning one string per combination of members."""
        found = _TARGET.search(text)
        if found is None:
            return [text]
        rest = self.expand(text[found.end() :])
        return [text[: found.start()] + member + end for member in self._members(found[1]) for end in rest]

    def expand_all(self, texts: Iterable[str]) -> tuple[str, ...]:
        return tuple(one for text in texts for one in self.expand(text))

    def substitute(self, text: str) -> str:
        return _TARGET.sub(lambda found: " and ".join(self._members(found[1])), text.strip())

    def resolve_value(self, name: str, given: Any, pick: Callable[[float, float], float]) -> Any:
        """Return the concrete value of a fault option or step argument.

        A [low, high] list becomes the value that `pick` chooses, and a TOML table becomes JSON text.
        """
        if isinstance(given, list):
            if len(given) != 2 or not all(has_unit(name) or type(one) in (int, float) for one in given):
                raise ValueError(f"{name} must be one value, or a range of two numbers")
            low, high = (parse_quantity_for_field(name, one) if has_unit(name) else one for one in given)
            is_whole = all(type(one) is int for one in given) and not name.endswith("_s")
            return round(pick(low, high), None if is_whole else 1)
        if isinstance(given, dict):  # an HTTP request body
            return self.substitute(json.dumps(given, default=str))
        return self.substitute(given) if isinstance(given, str) else given

    def _members(self, name: str) -> tuple[str, ...]:
        if name not in self.chosen:
            hint = suggest(name, self.chosen) if self.chosen else "define it in [targets]"
            raise ValueError(f"unknown target {short_repr(name)}; {hint}")
        return self.chosen[name]


def state_keys_in(argument: object) -> tuple[str, ...]:
    """Return the state keys that a step's argument references as `$KEY`."""
    return tuple(_STATE_KEY.findall(str(argument)))
