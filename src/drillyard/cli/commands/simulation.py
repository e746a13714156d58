"""Commands that need no deployment: `sim`, `conformance`, `version`."""

from __future__ import annotations

import sys
from typing import Any

import click

from drillyard.cli.commands.common import (
    MINUTES,
    TIMEOUT,
    begin,
    finish,
    json_option,
    option,
)


@click.command()
@option("--seed", help="Run one seed and print its history.", metavar="N", type=click.IntRange(min=0))
@option("--seeds", help="Run all seeds of a range.", metavar="A..B")
@option("--minutes", help="Run new random seeds for this long.", metavar="MINUTES", type=MINUTES)
@option("--stores", help="Stores in each cluster (3 to 5, by seed).", metavar="N", type=click.IntRange(3, 5))
@option("--jobs", help="Processes; 0 means one for each core.", metavar="N", type=click.IntRange(min=0), default=0)
@json_option
def sim(as_json: bool, **ordered: Any) -> int:
    """Simulate clusters under faults and check what clients saw."""
    from drillyard.cli import exit_codes
    from drillyard.cli.runner import CommandRun, run
    from drillyard.operations import simulate as flow
    from drillyard.output import console, json_output
    from drillyard.system.waiting import Clock

    command = CommandRun("sim", as_json, is_long=True, has_picture=False)
    progress = console.ProgressPrinter(as_json or ordered["seed"] is not None)

    async def work() -> int:
        order = flow.order_of(**ordered)
        report = await flow.simulate(order, Clock(), lambda report: progress.see(flow.progress_of(report)))
        code = exit_codes.OK if report.has_passed else exit_codes.FAULT

        def show() -> None:
            for line in flow.lines_of(report):
                console.say(console.as_called(line))

        return command.end(code, show, simulation=json_output.of_simulation(report))

    return run(command, work)


@click.command()
@click.argument("programs", metavar="[PROGRAM]...", nargs=-1)
@option("--duration", help="How long programs run while members fail.", metavar="DURATION", type=TIMEOUT, default=180.0)
@option("--report", help="Write the table to this file.", metavar="FILE")
@option("--complete", help="Fail if anything could not be run.")
@option("--list", "is_list", help="Print the names of the programs and run nothing.")
@json_option
def conformance(
    programs: tuple[str, ...], duration: float, report: str | None, complete: bool, is_list: bool, as_json: bool
) -> int:
    """Test official clients and tools against emulated clusters.

    Runs all programs, or only those that are named: official clients, JuiceFS, pd-ctl, and a real PD. The result is one
    table. It also lists what is not installed here, and how to get it; that is an error only for a program that was
    named. The clusters are made for the run and removed after it.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin("conformance", as_json, is_long=True, has_picture=False)

    async def work() -> int:
        if is_list:
            names = yard.conformance_programs(programs, duration)
            return command.end(exit_codes.OK, lambda: console.say("\n".join(names)), programs=list(names))
        found = await yard.conformance(report, programs=programs, duration_s=duration)
        is_enough = found.is_complete if complete else not (programs and found.absent)
        exit_code = exit_codes.OK if found.has_passed and is_enough else exit_codes.NOT_CONFORMANT
        return command.end(exit_code, lambda: console.say(found.summary), conformance=json_output.of_conformance(found))

    return finish(command, work)


@click.command()
@json_option
def version(as_json: bool) -> int:
    """Print the version of drillyard and of Python."""
    from drillyard import __version__
    from drillyard.cli import exit_codes
    from drillyard.cli.runner import CommandRun
    from drillyard.output import console

    command = CommandRun("version", as_json)
    text = f"drillyard {__version__}, Python {sys.version.split()[0]}"
    return command.end(exit_codes.OK, lambda: console.say(text), version=__version__)
