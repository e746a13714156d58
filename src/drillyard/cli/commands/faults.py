"""`drillyard fault`: list, add, heal. It translates words into calls of `faults.inject`, and records into text or JSON.

Options of a kind are read from the kind's own table, so that a new kind needs nothing here.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import DURATION, begin, finish, json_option, name_option

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from drillyard.faults.fault import InjectedFault


@click.group()
def fault() -> None:
    """Break a cluster on purpose; every fault is undone."""


@fault.command("list")
@name_option
@json_option
def list_(name: str, as_json: bool) -> int:
    """Show the faults of a deployment that are not undone.

    While a drill runs, its faults are not shown: the operator has to find them.
    """
    command, yard = begin("fault list", as_json)

    async def work() -> int:
        return _show_faults(command, await yard.cluster(name).faults())

    return finish(command, work)


@fault.command(context_settings={"ignore_unknown_options": True})
@click.argument("kind", metavar="KIND")
@click.argument("target", metavar="TARGET")
@click.argument("options", metavar="[--OPTION VALUE ...]", nargs=-1, type=click.UNPROCESSED)
@name_option
@click.option("--for", "for_s", help="Undo it after this time, such as 60 or 5m.", metavar="DURATION", type=DURATION)
@click.option("--force", help="Also if it takes a quorum.", is_flag=True)
@json_option
def add(kind: str, target: str, options: tuple[str, ...], **more: Any) -> int:
    """Bring a fault about, and say what was measured of it.

    It stays until its time is over or it is healed. The kinds, and the options of each, are in docs/faults.md.
    """
    for_s, wanted = more["for_s"], _options(options)
    command, yard = begin("fault add", more["as_json"])

    async def work() -> int:
        add_fault = yard.cluster(more["name"]).add_fault
        return _show_faults(command, (await add_fault(kind, target, for_s=for_s, force=more["force"], **wanted),))

    return finish(command, work)


@fault.command()
@click.argument("number", metavar="[ID]", type=int, required=False)
@name_option
@click.option("--all", "is_all", help="Every fault of the deployment.", is_flag=True)
@json_option
def heal(number: int | None, name: str, is_all: bool, as_json: bool) -> int:
    """Undo a fault, or all, and make sure that nothing is left."""
    if (number is None) != is_all:
        raise click.UsageError("give the ID of a fault, or --all")
    command, yard = begin("fault heal", as_json)

    async def work() -> int:
        return _show_faults(command, await yard.cluster(name).heal(number))

    return finish(command, work)


def _show_faults(command: Any, faults: Sequence[InjectedFault]) -> int:
    from drillyard.cli import exit_codes
    from drillyard.output import console

    def show() -> None:
        for line in lines_of(faults, time.time()):
            console.say(line)

    return int(command.end(exit_codes.OK, show, faults=[document_of(one) for one in faults]))


def lines_of(faults: Iterable[InjectedFault], now: float) -> list[str]:
    """One line for each fault, and what was measured of it."""
    lines = [f"{one.id:>4}  {one.fault.kind} {one.fault.target}: {_state(one, now)}" for one in faults]
    return lines or ["no fault"]


def _state(one: InjectedFault, now: float) -> str:
    from drillyard.faults.ledger import FaultState

    words = [one.state.value]
    if one.state is FaultState.IN_EFFECT:
        words = [f"in effect: {one.effect}" if one.has_effect else "without any effect that could be measured"]
        if one.fault.for_s is not None and one.since is not None:
            words.append(f"ends in {max(0.0, one.since + one.fault.for_s - now):.0f} s")
    if one.note:
        words.append(one.note)
    return ", ".join(words)


def document_of(one: InjectedFault) -> dict[str, Any]:
    return {
        "id": one.id,
        "kind": one.fault.kind,
        "target": one.fault.target,
        "options": dict(one.fault.options),
        "for_s": one.fault.for_s,
        "deployment": one.deployment,
        "state": one.state.value,
        "since": one.since,
        "effect": one.effect,
        "undone_by": one.by,
        "note": one.note,
    }


def _options(words: Sequence[str]) -> dict[str, str]:
    """`--delay-ms 200` or `--delay-ms=200`, as the options of the kind."""
    found, rest = {}, list(words)
    while rest:
        name, is_joined, value = rest.pop(0).partition("=")
        if not name.startswith("--") or not (is_joined or rest):
            raise click.UsageError(f"{name!r} is not an option with a value; write --delay-ms 200")
        found[name.removeprefix("--").replace("-", "_")] = value if is_joined else rest.pop(0)
    return found
