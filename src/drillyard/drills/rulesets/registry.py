"""The registry of rulesets. To add a kind of trial, create a package next to this file and add an entry here.

The package needs one module for each part of the `contract`. They are imported on first use.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from types import ModuleType

from drillyard.model.drill_expectations import GradingCriteria


@dataclass(frozen=True, slots=True)
class RulesetEntry:
    name: str  # also the name of its package
    # Tapes do not name their ruleset, so it is recognised by the grading criteria, which a drill and its tape share.
    recognises: Callable[[GradingCriteria | None], bool]

    def module(self, part: str) -> ModuleType:
        return _import_part(self.name, part)


RULESETS = (  # the first that recognises a trial applies
    RulesetEntry("episode", lambda criteria: criteria is not None and bool(criteria.hold_s)),
    RulesetEntry("shift", lambda criteria: criteria is not None and bool(criteria.events)),
    RulesetEntry("incident", lambda criteria: criteria is not None and bool(criteria.closings)),
    RulesetEntry("format_1", lambda criteria: True),
)


def entry_for(criteria: GradingCriteria | None) -> RulesetEntry:
    """Return the ruleset of a drill's or a tape's `expected`. Only tapes of format 1 have none."""
    return next(entry for entry in RULESETS if entry.recognises(criteria))


@cache
def _import_part(ruleset: str, part: str) -> ModuleType:
    return import_module(f"{__package__}.{ruleset}.{part}")
