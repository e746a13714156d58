"""A fault as a value, and what a kind of fault is: a row of the table in `kinds`, with a few functions.

    plan        refuse what cannot be done here and now, and give the undo: data, complete before anything is touched
    inject      bring it about; doing it again changes nothing
    effect      what can be measured of it; empty while nothing can
    hold        what has to be repeated while it lasts; called again and again. True: somebody else has undone it
    undo        take it back, by the undo's data alone; doing it again changes nothing
    is_undone   whether nothing of it is left, whoever took it away
    was_handled after its time was over and it was undone: whether somebody else had come first

Rules: everything that touches a member is done by the guard (`guard`), so that two processes never work on the same
fault. Each function gets an access that was just refreshed, and raises `RuntimeRefusal` when it cannot do its part now.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any, Literal

from drillyard import released
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.faults.ledger import FaultEntry, FaultState, opened
from drillyard.inputs.documents import storable
from drillyard.inputs.limits import NUMBER, BadInput, quoted
from drillyard.inputs.quantities import has_unit, in_unit_of
from drillyard.model.member import Ability
from drillyard.model.topology import Config

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

Value = str | float | bool
Undo = Mapping[str, Any]

_WAY_TO = {
    Ability.LINK_RULES: "take the cluster down, and bring it up with `--relays`",
    Ability.PORT_RULES: "use the local runtime, and `--relays` for real servers",
    **dict.fromkeys((Ability.SYNC_DELAY, Ability.CLOCK), "use emulated members on the local runtime"),
}


@dataclass(frozen=True, slots=True)
class Fault:
    """A request for a fault: a kind, its target (mostly a member), and the kind's options. `for_s` is how long it
    lasts; None: until it is healed, or the program that it belongs to ends."""

    kind: str
    target: str
    options: Mapping[str, Value] = field(default_factory=dict)
    for_s: float | None = None


@dataclass(frozen=True, slots=True)
class InjectedFault:
    """A fault in the ledger. `since` is when it was brought about, `effect` what was measured of it: empty when it had
    none. `by` says who had it undone, `note` why it is not yet, or why it could not be brought about."""

    id: int
    fault: Fault
    deployment: str
    state: FaultState
    since: float | None = None
    effect: str = ""
    by: str = ""
    note: str = ""

    @property
    def has_effect(self) -> bool:
        return bool(self.effect)


def injected_of(entry: FaultEntry) -> InjectedFault:
    intent = entry.intent
    fault = Fault(intent.kind, intent.target, intent.options, intent.for_s)
    return InjectedFault(
        entry.id, fault, intent.deployment, entry.state, entry.since, entry.effect, entry.by, entry.note
    )


class FaultRefused(Misuse):
    """The fault cannot be brought about here and now."""


class FaultFailed(RuntimeRefusal):
    """A fault could not be brought about or undone."""


@dataclass(frozen=True, slots=True)
class FaultOption:
    """An option of a kind: its type is that of its default."""

    name: str
    default: Value
    about: str
    choices: tuple[str, ...] = ()  # empty: any
    least: float = 0.0


def _no_members(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return ()


@dataclass(frozen=True, slots=True)
class FaultKind:
    name: str
    about: str
    target: str  # what its target names
    seen: str  # what operators see of it
    undone_by: str  # what the undo does, and who else may do it
    plan: Callable[[ClusterAccess, Fault], Awaitable[Undo]]
    inject: Callable[[ClusterAccess, Fault, Undo], Awaitable[None]]
    effect: Callable[[ClusterAccess, Fault, Undo], Awaitable[str]]
    undo: Callable[[ClusterAccess, Undo], Awaitable[None]]
    is_undone: Callable[[ClusterAccess, Undo], Awaitable[bool]]
    resources: Callable[[ClusterAccess, Fault], tuple[str, ...]]  # what it touches: no other fault may, meanwhile
    hold: Callable[[ClusterAccess, Fault, Undo], Awaitable[bool]] | None = None  # None: look whether it is undone
    hold_every_s: float = 1.0
    was_handled: Callable[[ClusterAccess, Undo], Awaitable[bool]] | None = None
    unavailable: Callable[[ClusterAccess, Fault], tuple[str, ...]] = (
        _no_members  # who takes no part in quorums meanwhile
    )
    options: tuple[FaultOption, ...] = ()
    effect_within_s: float = 5.0  # how long to wait for it
    is_in_data: bool = False  # it outlives a stop of the cluster
    is_undone_by_start: bool = False  # of its target
    of_role: str = ""  # its target is this word, and stands for the members of that role
    needs: frozenset[Ability] = frozenset()  # of its target
    store_config: Config = field(default_factory=dict)  # without it, it does less to a real store than `seen` says


def check_abilities(kind: FaultKind, member: str, abilities: frozenset[Ability]) -> None:
    """Raises FaultRefused when a member with these abilities cannot have such a fault."""
    for missing in sorted(kind.needs - abilities):
        wrong = f"{member} cannot {missing}, which the fault {kind.name} needs"
        raise FaultRefused(wrong, _WAY_TO.get(missing, "see in docs/faults.md where it works"))


def open_faults(cluster: ClusterAccess) -> tuple[Fault, ...]:
    """The faults that are in effect on the cluster, or will be at once."""
    with opened(cluster.home) as ledger:
        entries = ledger.open_faults(cluster.name)
    return tuple(injected_of(entry).fault for entry in entries if entry.state is not FaultState.UNDOING)


def options_of(kind: FaultKind, given: Mapping[str, Value]) -> dict[str, Value]:
    """Every option of the kind, as it was given or by default. Raises FaultRefused."""
    known = {option.name: option for option in kind.options}
    for name in given:
        if name not in known:
            there = f"it has: {', '.join(known)}" if known else "it has none"
            raise FaultRefused(f"{kind.name} has no option {name!r}", there)
    return {name: _value(kind, option, given.get(name, option.default)) for name, option in known.items()}


def _value(kind: FaultKind, option: FaultOption, given: Value) -> Value:
    """A number may be given as a text, and a duration or a size with its unit."""
    import msgspec

    wrong = f"{kind.name}: {option.name} cannot be {quoted(given)}"
    wanted: Any = Annotated[float, msgspec.Meta(ge=option.least, le=NUMBER)]
    fix = f"give a number from {option.least:g} to {NUMBER:g}"
    if isinstance(option.default, bool):
        wanted, fix = bool, "give true or false"
    elif option.choices:
        wanted, fix = Literal[option.choices], f"use {' or '.join(option.choices)}"
    elif isinstance(option.default, str):
        wanted, fix = str, "give a text"
    try:
        has_number = isinstance(option.default, float) and not isinstance(given, float)
        plain = in_unit_of(option.name, given) if has_number else given
        value: Value = msgspec.convert(plain, wanted, strict=False)
    except BadInput as error:
        raise FaultRefused(wrong, f"{fix}; {error.fix}" if has_unit(option.name) else fix) from None
    except msgspec.ValidationError:
        raise FaultRefused(wrong, fix) from None
    return storable(value) if isinstance(value, str) else value


released.add_old_names(globals())
