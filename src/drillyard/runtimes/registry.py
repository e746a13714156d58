"""The runtimes that there are. A new one is a folder beside this file, and an entry here.

A runtime's folder has `runtime.py`, whose `create(home)` returns a `contract.Runtime`, and `plans.py`, whose
`load(directory)` returns a `contract.StoredPlan` or None. They are imported when they are first used.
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
    """What is known of a runtime before it is loaded."""

    name: str  # also of its folder
    plan_file: str  # in the directory of each of its deployments
    profile: Profile  # the timings of a cluster that asks for none
    abilities: Mapping[str, frozenset[Ability]]  # of its members, by their kind of server
    can_adopt: bool = False  # it is also a `contract.Adopting`
    by_relays: frozenset[Ability] = frozenset()  # what real servers have only with `UpRequest.relays`
    usual_server: str = EMULATED
    is_virtual: bool = False  # only for trials: `create(home, seed)` of its `world.py` gives a `contract.VirtualTime`
    is_attached: bool = False  # it is a `contract.Attaching`, and starts nothing
    has_contexts: bool = False  # it takes `UpRequest.context`, and is also a `contract.InContexts`
    drill_rate: int | None = None  # operations a second, where the usual load of a drill would be too much

    def servers_of(self, binary: str | None) -> str:
        """The kind of server that is expected before a start, with this executable or none."""
        return self.usual_server if binary is None else REAL

    def abilities_of(self, kind: str, *, has_relays: bool) -> frozenset[Ability]:
        return self.abilities.get(kind, frozenset()) | (self.by_relays if has_relays else frozenset())

    def module(self, name: str) -> ModuleType:
        return import_module(f"{__package__}.{self.name}.{name}")


_BY_RELAYS = frozenset({Ability.LINK_RULES, Ability.PORT_RULES})
_OF_EMULATOR = frozenset({Ability.SYNC_DELAY, Ability.CLOCK})
LOCAL = RuntimeEntry(
    "local",
    "plan.json",
    Profile.LAPTOP,
    {EMULATED: frozenset(Ability), REAL: frozenset(Ability) - _BY_RELAYS - _OF_EMULATOR},
    by_relays=_BY_RELAYS,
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
    drill_rate=10,  # each operation costs CPU, and no waiting hides it
)
KUBERNETES = RuntimeEntry(
    "kubernetes",
    "kubernetes.json",
    Profile.UPSTREAM,
    dict.fromkeys((EMULATED, REAL), frozenset({Ability.SPACE_LIMIT})),
    usual_server=REAL,
    has_contexts=True,
    drill_rate=25,  # each operation passes the API server
)
ATTACHED = RuntimeEntry("attached", "attached.json", Profile.UPSTREAM, {}, usual_server=REAL, is_attached=True)
RUNTIMES = {entry.name: entry for entry in (LOCAL, COMPOSE, VIRTUAL, KUBERNETES, ATTACHED)}
DEFAULT = LOCAL


def entry_named(name: str | None) -> RuntimeEntry:
    """One that starts clusters; None is the default runtime. Raises Misuse."""
    starting = [one.name for one in RUNTIMES.values() if not one.is_attached]
    if name is not None and name not in starting:
        raise Misuse(f"{name!r} is not a runtime", f"use one of: {', '.join(starting)}")
    return RUNTIMES[name] if name else DEFAULT


def entry_in(directory: Path) -> RuntimeEntry:
    """The runtime of the deployment in this directory; the default one where there is none."""
    return next((entry for entry in RUNTIMES.values() if (directory / entry.plan_file).exists()), DEFAULT)
