"""The drills that a server offers. A client chooses one by name or by seed, and can never give a path."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from drillyard.drills import catalogue
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.inputs.records import suggest
from drillyard.training.async_environment import AsyncEnvironment

DIALECT = "anthropic"  # OpenEnv describes a tool with the same three fields


class ServedDrills:
    """`sources` are drills, drill files, suites and folders, and `options` are those of `Environment`.

    Files are read once, here. Raises Misuse if a drill or an option is invalid.
    """

    def __init__(self, sources: Iterable[str], notify: Callable[[str], None], **options: Any) -> None:
        self._options = options
        self._drills: dict[str, catalogue.DrillSource] = {}
        for source in sources:
            is_suite = source in catalogue.SUITES or catalogue.is_folder(source)
            for drill in catalogue.names(source, notify) if is_suite else (source,):
                self._add(catalogue.snapshot(drill))
        self.names = tuple(self._drills)
        environments = [self.create_environment(name) for name in self.names]  # checks each drill
        self.first_tools = environments[0].tools

    def choose(self, name: str | None, seed: int) -> str:
        """Return `name` if it is served. Without a name, consecutive seeds go through the drills in turn."""
        if name is None:
            return self.names[seed % len(self.names)]
        if name not in self._drills:
            raise Misuse(f"the drill {short_repr(name)} is not served", suggest(name, self.names))
        return name

    def create_environment(self, name: str) -> AsyncEnvironment:
        return AsyncEnvironment(self._drills[name], dialect=DIALECT, **self._options)

    def _add(self, drill: catalogue.DrillSource) -> None:
        name = catalogue.name_of(drill)
        if self._drills.setdefault(name, drill) != drill:
            raise Misuse(f"two drills have the name {name}", "rename one of the files, or leave it out")
