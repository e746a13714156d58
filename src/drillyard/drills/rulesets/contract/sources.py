"""Where a ruleset's drills come from. Its `sources.py` lists file formats and generated suites in `SOURCES`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import Struct

from drillyard.drills.rulesets.registry import RULESETS
from drillyard.drills.spec.drill import BadDrill, Drill
from drillyard.drills.spec.unsupported import UnsupportedFeatures
from drillyard.inputs.limits import short_repr
from drillyard.inputs.tables import Problems


@dataclass(frozen=True, slots=True)
class BuildRequest:
    """What is needed, besides a valid file, to build a drill."""

    name: str
    tree: Mapping[str, Any]  # the raw TOML, which includes the fault options and step arguments
    seed: int
    unsupported: UnsupportedFeatures
    load_combinable: Callable[[str], Sequence[Drill]]  # returns the drills of a suite that can be combined


class FileFormat(ABC):
    number: int  # the value of a file's `format` field

    @abstractmethod
    def check(self, tree: dict[str, Any], seed: int, problems: Problems) -> type[Struct]:
        """Add all of a file's errors to `problems`, and return its schema."""

    @abstractmethod
    def build(self, file: Any, request: BuildRequest) -> Drill:
        """Build the drill from a file without errors, which is an instance of its schema."""


@dataclass(frozen=True, slots=True)
class GeneratedSuite:
    """A suite with one drill for each level. Every seed gives another task."""

    name: str
    version: int  # scores are comparable only within a version
    levels: Mapping[str, int]  # drill name -> level
    first_test_seed: int  # lower seeds are for training
    generate: Callable[[int, int], Drill]  # takes the level and the seed
    hash_level: Callable[[int], str]

    def drill_at(self, level: int) -> str:
        """Return the name of a level's drill. Raises BadDrill if there is no such level."""
        for name, own in self.levels.items():
            if own == level:
                return name
        levels = ", ".join(map(str, self.levels.values()))
        raise BadDrill(f"the suite {self.name} has no level {short_repr(level)}", f"use one of: {levels}")


def file_formats() -> list[FileFormat]:
    return sorted((one for one in _sources() if isinstance(one, FileFormat)), key=lambda one: one.number)


def generated_suites() -> dict[str, GeneratedSuite]:
    return {one.name: one for one in _sources() if isinstance(one, GeneratedSuite)}


def _sources() -> list[object]:
    return [source for entry in RULESETS for source in entry.module("sources").SOURCES]
