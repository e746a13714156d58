"""The actions on members: one table, from which the command line, the Python API and the documents are made.

Each module of this package has some `ACTIONS`. A new action is one new module here, and nothing else. Modules import
what they work with when they run, because the help of the command line reads this table.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from drillyard.access import Scope
    from drillyard.judge.report import MemberRow, Report


@dataclass(frozen=True, slots=True)
class MemberAction:
    """`run` is given the deployment's name and the member, and returns the member as it is then, or a report on the
    whole deployment where the action takes no member."""

    command: str  # as it is typed, such as "restart"
    about: str  # one line for the help
    run: Callable[[Scope, str, str], Awaitable[MemberRow | Report]]
    option: str = ""  # that asks for this form of the command, such as "rolling"
    takes_member: bool = True
    takes_several: bool = False  # members: it is done to one after the other
    is_measurable: bool = False  # it takes service away, and `--measure` says for how long

    @property
    def name(self) -> str:
        return f"{self.option}-{self.command}" if self.option else self.command


@cache
def actions() -> dict[str, MemberAction]:
    """Every action by its name: those of one member first, in the order of the help."""
    return {action.name: action for action in sorted(_found(), key=lambda action: bool(action.option))}


def _found() -> Iterator[MemberAction]:
    for module in iter_modules(__path__):
        yield from import_module(f"{__name__}.{module.name}").ACTIONS
