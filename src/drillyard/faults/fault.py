"""Types that describe faults and fault kinds.

A `FaultKind` is implemented by these callbacks:

- `plan` validates the fault and returns all the data needed to undo it, before anything is changed.
- `inject` applies the fault. It must be idempotent.
- `effect` describes the measured effect, or returns an empty string if there is none yet.
- `hold` is called periodically to maintain the fault. It returns True if the fault was fixed externally, for example
  by an operator.
- `undo` reverts the fault using only the undo data. It must be idempotent.
- `is_undone` returns True if no trace of the fault remains, regardless of who removed it.
- `was_handled` is called after an expired fault is undone. It returns True if the fault had already been fixed
  externally.

Only the fault guard process modifies members, so two processes never work on the same fault. Each callback receives a
freshly refreshed `ClusterAccess`, and raises `RuntimeRefusal` if it cannot do its work right now.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any, Literal

from drillyard import compat
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.faults.ledger import FaultEntry, FaultState, opened_or_shared
from drillyard.inputs.documents import replace_surrogates
from drillyard.inputs.limits import MAX_NUMBER, BadInput, short_repr
from drillyard.inputs.quantities import has_unit, parse_quantity_for_field
from drillyard.model.member import Ability
from drillyard.model.topology import Config

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

Value = str | float | bool
Undo = Mapping[str, Any]
IS_REPAIR = "is_repair"  # the guard adds this key to an `Undo`: true if the operator ended the fault

_HOW_TO_ENABLE = {
    Ability.LINK_RULES: "use the local or compose runtime; real local servers must be started with `--relays`",
    **dict.fromkeys(
        (Ability.PORT_RULES, Ability.SYNC_DELAY), "use the local runtime, and add `--relays` if you run real servers"
    ),
    **dict.fromkeys((Ability.SLOW_START, Ability.CLOCK), "use emulated members on the local runtime"),
}


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault to inject: its kind, its target (usually a member name) and the options for that kind.

    `for_s` is the duration in seconds. Without a duration, the fault lasts until it is healed or until the process
    that owns it exits.
    """

    kind: str
    target: str
    options: Mapping[str, Value] = field(default_factory=dict)
    for_s: float | None = None


@dataclass(frozen=True, slots=True)
class InjectedFault:
    """A fault that is recorded in the fault ledger, with its current state.

    - `since`: the time of injection.
    - `effect`: a description of the measured effect, or an empty string if none was observed.
    - `by`: the reason why the fault was undone.
    - `note`: why the injection failed, or why undoing the fault has not finished.
    """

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


def fault_from_entry(entry: FaultEntry) -> InjectedFault:
    intent = entry.intent
    fault = Fault(intent.kind, intent.target, intent.options, intent.for_s)
    return InjectedFault(
        entry.id, fault, intent.deployment, entry.state, entry.since, entry.effect, entry.by, entry.note
    )


class FaultRefused(Misuse):
    """The fault is invalid, or cannot be injected into the cluster in its current state."""


class FaultFailed(RuntimeRefusal):
    """Injecting or undoing a fault failed."""


@dataclass(frozen=True, slots=True)
class FaultOption:
    """An option accepted by a fault kind. The option has the same type as its default value."""

    name: str
    default: Value
    about: str
    choices: tuple[str, ...] = ()  # if empty, any value is allowed
    least: float = 0.0


def _no_members(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return ()


@dataclass(frozen=True, slots=True)
class FaultKind:
    """The help text, options and callbacks for one kind of fault. The module docstring describes the callbacks."""

    name: str
    about: str
    target: str  # help text: the expected target, such as "a TiKV member"
    seen: str  # help text: the symptoms that an operator sees
    undone_by: str  # help text: what the undo does, and other ways to end the fault
    plan: Callable[[ClusterAccess, Fault], Awaitable[Undo]]
    inject: Callable[[ClusterAccess, Fault, Undo], Awaitable[None]]
    effect: Callable[[ClusterAccess, Fault, Undo], Awaitable[str]]
    undo: Callable[[ClusterAccess, Undo], Awaitable[None]]
    is_undone: Callable[[ClusterAccess, Undo], Awaitable[bool]]
    # Returns the resources that the fault needs exclusively. Their names are stored in the ledger.
    resources: Callable[[ClusterAccess, Fault], tuple[str, ...]]
    hold: Callable[[ClusterAccess, Fault, Undo], Awaitable[bool]] | None = None  # if None, `is_undone` is polled
    hold_every_s: float = 1.0
    was_handled: Callable[[ClusterAccess, Undo], Awaitable[bool]] | None = None
    # Returns the members that cannot vote while the fault is active.
    unavailable: Callable[[ClusterAccess, Fault], tuple[str, ...]] = _no_members
    options: tuple[FaultOption, ...] = ()
    effect_within_s: float = 5.0  # how long to wait for a measurable effect
    recovers_within_s: float = 0.0  # how long the cluster can take to notice a repair
    is_in_data: bool = False  # the fault is stored in the cluster's data, so it survives a shutdown
    is_undone_by_start: bool = False  # undoing the fault starts the target member
    # If set, the fault affects all members with this role, and its target must be the role's name.
    of_role: str = ""
    needs: frozenset[Ability] = frozenset()  # abilities that the target must have
    # TiKV settings that a real store needs in order to show the symptoms described in `seen`.
    store_config: Config = field(default_factory=dict)


def check_abilities(kind: FaultKind, member: str, abilities: frozenset[Ability]) -> None:
    """Raise FaultRefused if the member lacks an ability that this fault kind requires."""
    for missing in sorted(kind.needs - abilities):
        wrong = f"the {kind.name} fault is not supported here: {member} cannot {missing}"
        raise FaultRefused(
            wrong, _HOW_TO_ENABLE.get(missing, "use emulated members on the local runtime, which support every fault")
        )


def faults_in_effect(cluster: ClusterAccess) -> tuple[Fault, ...]:
    """Return the cluster's faults that are active or about to be injected."""
    with opened_or_shared(cluster.home) as ledger:
        entries = ledger.open_faults(cluster.name)
    return tuple(fault_from_entry(entry).fault for entry in entries if entry.state is not FaultState.UNDOING)


def resolve_fault_options(kind: FaultKind, given: Mapping[str, Value]) -> dict[str, Value]:
    """Validate the given options and fill in the defaults. Raises FaultRefused for an unknown or invalid option."""
    known = {option.name: option for option in kind.options}
    for name in given:
        if name not in known:
            from drillyard.inputs.records import suggest

            there = suggest(name, known) if known else "this fault takes no options"
            raise FaultRefused(f"{kind.name} has no option {name!r}", there)
    return {name: _parse_option_value(kind, option, given.get(name, option.default)) for name, option in known.items()}


def _parse_option_value(kind: FaultKind, option: FaultOption, given: Value) -> Value:
    """Convert a value to the option's type. Numbers may be strings, and durations and sizes may have a unit."""
    import msgspec

    wrong = f"{kind.name}: {option.name} cannot be {short_repr(given)}"
    wanted: Any = Annotated[float, msgspec.Meta(ge=option.least, le=MAX_NUMBER)]
    fix = f"use a number from {option.least:g} to {MAX_NUMBER:g}"
    if isinstance(option.default, bool):
        wanted, fix = bool, "use true or false"
    elif option.choices:
        wanted, fix = Literal[option.choices], f"use {' or '.join(option.choices)}"
    elif isinstance(option.default, str):
        wanted, fix = str, "use a string"
    try:
        has_number = isinstance(option.default, float) and not isinstance(given, float)
        plain = parse_quantity_for_field(option.name, given) if has_number else given
        value: Value = msgspec.convert(plain, wanted, strict=False)
    except BadInput as error:
        raise FaultRefused(wrong, f"{fix}; {error.fix}" if has_unit(option.name) else fix) from None
    except msgspec.ValidationError:
        raise FaultRefused(wrong, fix) from None
    return replace_surrogates(value) if isinstance(value, str) else value


compat.add_old_names(globals())
