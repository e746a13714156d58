"""The table of actions. An action is one function in a module of `MODULES`:

    @action(undo=Undo(_is_evicted, _allow_leaders))
    async def evict_leaders(cluster: ClusterAccess, member: StoreName) -> Any:
        '''Move all region leaders away from a store, and keep them away.'''

Its command, Python method, MCP tool, HTTP route and button come from its name, docstring and signature. These modules
import what they work with when they run, because the help of the command line reads the table.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any

from drillyard.actions.parameters import Parameter, parameters_of
from drillyard.errors import Misuse

if TYPE_CHECKING:
    from drillyard.actions.cost import ActionCost

MODULES = (
    *("reads", "members", "hosts", "files", "store_settings", "disks", "garbage"),
    *("pd", "pd_state", "etcd", "recovery", "transactions", "notices"),
)

Run = Callable[..., Awaitable[Any]]  # takes the cluster, and the action's arguments by name
Call = tuple[str, dict[str, Any]]  # an action's name and arguments


@dataclass(frozen=True, slots=True)
class Undo:
    """`state` reads what the action changes. It is read before and after the action, and again before the undo, which
    is refused if somebody changed it meanwhile. `calls` gets the state before, the state after, and the arguments."""

    state: Run
    calls: Callable[..., Sequence[Call]]


@dataclass(frozen=True, slots=True)
class OwnCommand:
    """The action operates members, and has a command beside `act`, which asks for no consent. `option_of` names the
    command of which it is a flag."""

    option_of: str = ""
    takes_several: bool = False  # members: it is done to one after the other
    is_measurable: bool = False  # it takes service away, and `--measure` says for how long


@dataclass(frozen=True)
class Action:
    """`cost` takes the action's arguments and raises `Misuse` when it cannot be done now. An action without one never
    needs consent."""

    run: Run
    changes: bool = True
    states: tuple[str, ...] = ()  # of its member, in which it can be done; empty: any
    is_repair: bool = False  # the live page offers it for a member in trouble
    cost: Callable[..., Awaitable[ActionCost]] | None = None
    undo: Undo | None = None
    command: OwnCommand | None = None
    is_on_host: bool = False  # of its member, which has to answer
    operates: bool = False  # it starts or stops members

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
        """The first paragraph of its help."""
        return " ".join(self.help.partition("\n\n")[0].split())

    @cached_property
    def parameters(self) -> tuple[Parameter, ...]:
        return parameters_of(self.run)

    def arguments_of(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Checked, with their defaults; None counts as not given. Raises Misuse."""
        names = [parameter.name for parameter in self.parameters]
        for name in given:
            if name not in names:
                raise Misuse(f"{self.name} takes no {name!r:.60}", f"it takes: {', '.join(names) or 'nothing'}")
        values = {}
        for parameter in self.parameters:
            if (value := given.get(parameter.name)) is not None:
                values[parameter.name] = parameter.value_of(value)
            elif parameter.is_required:
                raise Misuse(f"{self.name} needs {parameter.name}: {parameter.about}")
            elif parameter.default is not None:
                values[parameter.name] = parameter.default
        return values

    def is_for(self, role: str, state: str) -> bool:
        """Whether it needs only a member, and can be done to one of this role in this state."""
        roles = [parameter.role for parameter in self.parameters if parameter.is_required]
        return roles in ([""], [role]) and (not self.states or state in self.states)


def action(
    *,
    changes: bool = True,
    states: tuple[str, ...] = (),
    is_repair: bool = False,
    cost: Callable[..., Awaitable[ActionCost]] | None = None,
    undo: Undo | None = None,
    command: OwnCommand | None = None,
    is_on_host: bool = False,
    operates: bool = False,
) -> Callable[[Run], Action]:
    return lambda run: Action(
        run, changes, states, is_repair, cost, undo, command, is_on_host, operates or command is not None
    )


@cache
def actions() -> Mapping[str, Action]:
    """Every action by its name, in the order of the modules."""
    found = (one for module in MODULES for one in vars(import_module(f"{__package__}.{module}")).values())
    return {one.name: one for one in found if isinstance(one, Action)}


def action_named(name: str) -> Action:
    """Raises Misuse."""
    if name not in actions():
        raise Misuse(f"unknown action {name!r:.60}", f"there are: {', '.join(actions())}")
    return actions()[name]
