"""The registry of runtimes. To add a runtime, create a package next to this file and add an entry here.

The package needs a `runtime.py` whose `create(home)` returns a `contract.Runtime`, and a `plans.py` whose
`load(directory)` returns a `contract.StoredPlan` or None. Both are imported on first use.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import ModuleType

from drillyard.errors import Misuse
from drillyard.model.member import EMULATED, REAL, Ability
from drillyard.model.topology import Profile


@dataclass(frozen=True, slots=True)
class RuntimeEntry:
    """Metadata about a runtime that is available without importing it."""

    name: str  # also the name of its package
    plan_file: str  # name of the plan file in each cluster directory
    profile: Profile  # the default timing profile
    abilities: Mapping[str, frozenset[Ability]]  # member abilities, keyed by server kind (real or emulated)
    can_adopt: bool = False  # implements `contract.SupportsAdopt`
    by_relays: frozenset[Ability] = frozenset()  # abilities that real servers gain with `UpRequest.relays`
    usual_server: str = EMULATED
    # The runtime uses virtual time and is for trials only. Its `world.create(home, seed)` yields a
    # `contract.VirtualTime`.
    is_virtual: bool = False
    is_attached: bool = False  # implements `contract.SupportsAttach` and never starts members
    has_contexts: bool = False  # accepts `UpRequest.context` and implements `contract.SupportsKubeContexts`
    drill_rate: int | None = None  # drill load in operations per second, if the default is too high
    runs_binaries: bool = False  # runs server executables, so `UpRequest.version` is installed through TiUP

    def expected_server_kind(self, binary: str | None, version: str | None = None) -> str:
        """Return the expected server kind: real if an executable or version is given, otherwise the default."""
        return self.usual_server if binary is None and version is None else REAL

    def abilities_of(self, kind: str, *, has_relays: bool) -> frozenset[Ability]:
        return self.abilities.get(kind, frozenset()) | (self.by_relays if has_relays else frozenset())

    def module(self, name: str) -> ModuleType:
        return import_module(f"{__package__}.{self.name}.{name}")


_RELAY_ABILITIES = frozenset({Ability.LINK_RULES, Ability.PORT_RULES, Ability.SYNC_DELAY})
_EMULATOR_ABILITIES = frozenset({Ability.SLOW_START, Ability.CLOCK})
LOCAL = RuntimeEntry(
    "local",
    "plan.json",
    Profile.LAPTOP,
    {EMULATED: frozenset(Ability), REAL: frozenset(Ability) - _RELAY_ABILITIES - _EMULATOR_ABILITIES},
    by_relays=_RELAY_ABILITIES,
    runs_binaries=True,
)
COMPOSE = RuntimeEntry(
    "compose",
    "compose.json",
    Profile.UPSTREAM,
    dict.fromkeys((EMULATED, REAL), frozenset({Ability.STUTTER, Ability.LINK_RULES, Ability.SPACE_LIMIT})),
    can_adopt=True,
    usual_server=REAL,
)
VIRTUAL = RuntimeEntry(
    "virtual",
    "virtual.json",
    Profile.LAPTOP,
    {EMULATED: frozenset(Ability)},
    is_virtual=True,
    drill_rate=10,  # virtual trials are CPU-bound, so a lighter load makes them finish sooner
)
KUBERNETES = RuntimeEntry(
    "kubernetes",
    "kubernetes.json",
    Profile.UPSTREAM,
    dict.fromkeys((EMULATED, REAL), frozenset({Ability.SPACE_LIMIT})),
    usual_server=REAL,
    has_contexts=True,
    drill_rate=25,  # every operation goes through the API server
)
ATTACHED = RuntimeEntry("attached", "attached.json", Profile.UPSTREAM, {}, usual_server=REAL, is_attached=True)
RUNTIMES = {entry.name: entry for entry in (LOCAL, COMPOSE, VIRTUAL, KUBERNETES, ATTACHED)}
DEFAULT = LOCAL


def entry_named(name: str | None) -> RuntimeEntry:
    """Return the entry for the named runtime, or for the default runtime if `name` is None.

    Raises Misuse if the runtime is unknown or cannot start clusters.
    """
    starting = [runtime.name for runtime in RUNTIMES.values() if not runtime.is_attached]
    if name is not None and name not in starting:
        raise Misuse(f"{name!r} is not a runtime", f"use one of: {', '.join(starting)}")
    return RUNTIMES[name] if name else DEFAULT


def entry_for_directory(directory: Path) -> RuntimeEntry:
    """Return the runtime of the cluster in this directory, or the default runtime if there is no cluster."""
    return next((entry for entry in RUNTIMES.values() if (directory / entry.plan_file).exists()), DEFAULT)
