"""`drillyard fault`: list, inject and heal faults.

Each kind of fault declares its own options, so adding a kind requires no change here.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import DURATION, begin_command, json_option, name_option, run_with_recovery
from drillyard.cli.help_pages import DocumentedGroup, TopicCommand
from drillyard.cli.help_topics import describe_fault_kind, list_fault_kinds

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from drillyard.cli.runner import CommandRun
    from drillyard.faults.fault import InjectedFault


@click.group(cls=DocumentedGroup, examples=["fault add pause tikv1 --for 30s", "fault heal --all"])
def fault() -> None:
    """Inject and heal network, disk, process and other faults."""


@fault.command("list", examples=["fault list"])
@name_option
@json_option
def list_(name: str, as_json: bool) -> int:
    """List a cluster's active faults.

    Faults injected by a running drill are hidden, because the operator has to find them.
    """
    command, yard = begin_command("fault list", as_json)

    async def execute() -> int:
        return _show_faults(command, await yard.cluster(name).faults())

    return run_with_recovery(command, execute)


@fault.command(
    context_settings={"ignore_unknown_options": True},
    cls=TopicCommand,
    describe=describe_fault_kind,
    sections=list_fault_kinds,
    examples=["fault add latency tikv1 --delay-ms 200 --for 1m", "fault add cut pd0 --peer pd1"],
)
@click.argument("kind", metavar="KIND")
@click.argument("target", metavar="TARGET")
@click.argument("options", metavar="[--OPTION VALUE ...]", nargs=-1, type=click.UNPROCESSED)
@name_option
@click.option(
    "--for", "for_s", help="Undo the fault after this long, such as 60s or 5m.", metavar="DURATION", type=DURATION
)
@click.option("--force", help="Allow the cluster to lose quorum.", is_flag=True)
@json_option
def add(kind: str, target: str, options: tuple[str, ...], **more: Any) -> int:
    """Inject a fault and report its measured effect.

    TARGET is usually a member, such as tikv1. The fault lasts until --for expires or you run `fault heal`.
    """
    for_s, wanted = more["for_s"], _parse_fault_options(options)
    command, yard = begin_command("fault add", more["as_json"])

    async def execute() -> int:
        add_fault = yard.cluster(more["name"]).add_fault
        return _show_faults(command, (await add_fault(kind, target, for_s=for_s, force=more["force"], **wanted),))

    return run_with_recovery(command, execute)


@fault.command(examples=["fault heal 3", "fault heal --all"])
@click.argument("number", metavar="[ID]", type=int, required=False)
@name_option
@click.option("--all", "is_all", help="Undo all of the cluster's faults.", is_flag=True)
@json_option
def heal(number: int | None, name: str, is_all: bool, as_json: bool) -> int:
    """Undo faults and verify that they are gone.

    ID is the number shown by `fault list`.
    """
    if (number is None) != is_all:
        raise click.UsageError("specify either a fault ID or --all")
    command, yard = begin_command("fault heal", as_json)

    async def execute() -> int:
        return _show_faults(command, await yard.cluster(name).heal(number))

    return run_with_recovery(command, execute)


def _show_faults(command: CommandRun, faults: Sequence[InjectedFault]) -> int:
    from drillyard.cli import exit_codes
    from drillyard.output import console

    def print_as_text() -> None:
        for line in format_faults(faults, time.time()):
            console.print_line(line)

    return command.report_result(exit_codes.OK, print_as_text, faults=[fault_to_json(one) for one in faults])


def format_faults(faults: Iterable[InjectedFault], now: float) -> list[str]:
    """Return one line per fault, with its state and measured effect."""
    lines = [
        f"{injected.id:>4}  {injected.fault.kind} {injected.fault.target}: {_format_fault_state(injected, now)}"
        for injected in faults
    ]
    return lines or ["no faults"]


def _format_fault_state(one: InjectedFault, now: float) -> str:
    from drillyard.faults.ledger import FaultState

    words = [one.state.value]
    if one.state is FaultState.IN_EFFECT:
        words = [f"in effect: {one.effect}" if one.has_effect else "no measurable effect"]
        if one.fault.for_s is not None and one.since is not None:
            words.append(f"ends in {max(0.0, one.since + one.fault.for_s - now):.0f} s")
    if one.note:
        words.append(one.note)
    return ", ".join(words)


def fault_to_json(one: InjectedFault) -> dict[str, Any]:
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


def _parse_fault_options(words: Sequence[str]) -> dict[str, str]:
    """Parse kind-specific options, written as `--delay-ms 200` or `--delay-ms=200`."""
    found, rest = {}, list(words)
    while rest:
        name, is_joined, value = rest.pop(0).partition("=")
        if not name.startswith("--") or not (is_joined or rest):
            raise click.UsageError(f"expected an option with a value, such as --delay-ms 200, but got {name!r}")
        found[name.removeprefix("--").replace("-", "_")] = value if is_joined else rest.pop(0)
    return found
