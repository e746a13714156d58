"""The action registry. Each action is a decorated function in one of the `MODULES`:

    @action(effects=["evict {member}"], undo=Undo(read_eviction, undo_eviction))
    async def evict_leaders(cluster: ClusterAccess, member: StoreName) -> Any:
        '''Move all region leaders off a store, and prevent them from returning.'''

The action's CLI command, Python method, MCP tool, HTTP route and dashboard form are generated from the function's
name, docstring and signature. Action modules import their dependencies lazily, because `--help` loads all of them.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any

from drillyard.actions.effects import Declaration
from drillyard.actions.parameters import Parameter, parameters_of
from drillyard.errors import Misuse

if TYPE_CHECKING:
    from drillyard.actions.cost import ActionCost

MODULES = (
    *("reads", "members", "hosts", "files", "store_settings", "disks", "garbage"),
    *("pd", "pd_state", "etcd", "recovery", "transactions", "notices"),
)
GENERATED_TRIAL_MODULES = ("jobs",)  # their actions are useless elsewhere, so only shifts and episodes offer them

Run = Callable[..., Awaitable[Any]]  # called with the cluster, and the action's arguments as keywords
Call = tuple[str, dict[str, Any]]  # an action's name and arguments
TakesDown = Callable[[Mapping[str, Any], Sequence[str]], Sequence[str]]  # called with the arguments and all members


@dataclass(frozen=True, slots=True)
class Undo:
    """Describes how to undo an action, using two functions.

    The function `state` reads the cluster state that the action modifies. It is called before the action, after the
    action, and before an undo. The undo is refused if the last two results differ.

    The function `calls` takes the old state, the new state and the action's arguments. It returns the action calls
    that restore the old state.
    """

    state: Run
    calls: Callable[..., Sequence[Call]]


@dataclass(frozen=True, slots=True)
class TopLevelCommand:
    """Exposes an action that starts or stops members as a top-level CLI command, such as `drillyard kill`.

    Unlike `drillyard act`, a top-level command does not ask for consent. If `option_of` names another command, the
    action becomes a flag of that command instead, as in `restart --rolling`.
    """

    option_of: str = ""
    takes_several: bool = False  # the command accepts several members and handles them one at a time
    is_measurable: bool = False  # the command supports `--measure`, which reports the length of the outage


@dataclass(frozen=True)
class Action:
    """An action's function and metadata.

    The function `cost` takes the action's arguments and predicts the action's impact, or raises `Misuse` if the
    action cannot run now. Under `Policy.SAFE`, an action without a `cost` function never needs consent.
    """

    run: Run
    changes: bool = True
    states: tuple[str, ...] = ()  # the target member must be in one of these states; empty allows any
    is_repair: bool = False  # the dashboard suggests this action for an unhealthy member
    cost: Callable[..., Awaitable[ActionCost]] | None = None
    undo: Undo | None = None
    command: TopLevelCommand | None = None
    is_on_host: bool = False  # the target member's host must be reachable
    works_attached: bool = False  # despite `is_on_host`, because an attached member serves the same over the network
    operates: bool = False  # the action starts or stops members
    effects: tuple[Declaration, ...] = ()  # what the action changes; required unless it is read-only
    takes_down: TakesDown | None = None  # which members it takes down, for calls whose cost was not predicted
    is_additive: bool = False  # the action neither removes, overwrites nor disrupts anything
    load_warning: str = ""  # the `ActionCost.load_warning` of an action without a `cost` function

    @property
    def python_name(self) -> str:
        return self.run.__name__.removesuffix("_")

    @property
    def name(self) -> str:
        return self.python_name.replace("_", "-")

    @property
    def help(self) -> str:
        return inspect.getdoc(self.run) or ""

    @property
    def about(self) -> str:
        """The first paragraph of the action's help text."""
        return " ".join(self.help.partition("\n\n")[0].split())

    @cached_property
    def parameters(self) -> tuple[Parameter, ...]:
        return parameters_of(self.run)

    def validate_arguments(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Validate the arguments and fill in defaults, treating None as omitted. Raises Misuse if any is invalid."""
        names = [parameter.name for parameter in self.parameters]
        for name in given:
            if name not in names:
                from drillyard.inputs.records import suggest

                fix = suggest(str(name), names) if names else "it takes none"
                raise Misuse(f"{self.name} has no parameter {name!r:.60}", fix)
        values = {}
        for parameter in self.parameters:
            if (value := given.get(parameter.name)) is not None:
                values[parameter.name] = parameter.parse_value(value)
            elif parameter.is_required:
                raise Misuse(f"{self.name} requires the argument '{parameter.name}' ({parameter.about})")
            elif parameter.default is not None:
                values[parameter.name] = parameter.default
        return values

    def applies_to_member(self, role: str, state: str) -> bool:
        """True if the action can be run on a member with this role and state, without any further arguments."""
        roles = [parameter.role for parameter in self.parameters if parameter.is_required]
        return roles in ([""], [role]) and (not self.states or state in self.states)


def action(
    *,
    changes: bool = True,
    states: tuple[str, ...] = (),
    is_repair: bool = False,
    cost: Callable[..., Awaitable[ActionCost]] | None = None,
    undo: Undo | None = None,
    command: TopLevelCommand | None = None,
    is_on_host: bool = False,
    works_attached: bool = False,
    operates: bool = False,
    effects: Sequence[Declaration] = (),
    takes_down: TakesDown | None = None,
    is_additive: bool = False,
    load_warning: str = "",
) -> Callable[[Run], Action]:
    return lambda run: Action(
        run,
        changes,
        states,
        is_repair,
        cost,
        undo,
        command,
        is_on_host,
        works_attached,
        operates or command is not None,
        tuple(effects),
        takes_down,
        is_additive,
        load_warning,
    )


def _load_actions(modules: Sequence[str]) -> dict[str, Action]:
    found = (one for module in modules for one in vars(import_module(f"{__package__}.{module}")).values())
    return {one.name: one for one in found if isinstance(one, Action)}


@cache
def actions() -> Mapping[str, Action]:
    """Return the actions that are offered for any cluster, keyed by name, in the order of `MODULES`."""
    return _load_actions(MODULES)


@cache
def all_actions() -> Mapping[str, Action]:
    """Return every action that can be run or be on a tape."""
    return _load_actions((*MODULES, *GENERATED_TRIAL_MODULES))


def action_named(name: str) -> Action:
    """Return the named action. Raises Misuse if it does not exist."""
    if name not in all_actions():
        from drillyard.inputs.records import suggest

        raise Misuse(f"unknown action {name!r:.60}", suggest(str(name), actions()))
    return all_actions()[name]
