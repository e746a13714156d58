"""Commands that need no existing cluster: `sim`, `conformance` and `version`."""

from __future__ import annotations

import sys
from typing import Any

import click

from drillyard.cli.commands.common import (
    MINUTES,
    TIMEOUT,
    begin_command,
    json_option,
    option,
    run_with_recovery,
)
from drillyard.cli.help_pages import DocumentedCommand


@click.command(cls=DocumentedCommand, examples=["sim --seeds 0..99", "sim --seed 42"])
@option("--seed", help="Run one seed and print its history.", metavar="N", type=click.IntRange(min=0))
@option("--seeds", help="Run every seed from A to B, inclusive.", metavar="A..B")
@option("--minutes", help="Run random seeds for this many minutes.", metavar="MINUTES", type=MINUTES)
@option(
    "--stores",
    help="Number of stores per cluster (default: chosen by the seed).",
    metavar="N",
    type=click.IntRange(3, 5),
)
@option(
    "--jobs",
    help="Number of worker processes; 0 means one per core.",
    metavar="N",
    type=click.IntRange(min=0),
    default=0,
)
@json_option
def sim(as_json: bool, **ordered: Any) -> int:
    """Test the emulator's consistency in deterministic simulations.

    Each seed simulates a cluster under random faults and checks the results that its clients saw. Specify --seed,
    --seeds or --minutes.
    """
    from drillyard.cli import exit_codes
    from drillyard.cli.runner import CommandRun, run
    from drillyard.operations import simulate as flow
    from drillyard.output import console, json_output
    from drillyard.system.waiting import Clock

    command = CommandRun("sim", as_json, is_long=True, has_picture=False)
    progress = console.ProgressPrinter(as_json or ordered["seed"] is not None)

    async def execute() -> int:
        order = flow.parse_simulation_options(**ordered)
        report = await flow.simulate(order, Clock(), lambda report: progress.update(flow.format_progress(report)))
        code = exit_codes.OK if report.has_passed else exit_codes.INTERNAL_ERROR

        def print_as_text() -> None:
            for line in flow.format_simulation_report(report):
                console.print_line(console.with_program_name(line))

        return command.report_result(code, print_as_text, simulation=json_output.simulation_to_json(report))

    return run(command, execute)


@click.command(cls=DocumentedCommand, examples=["conformance --list", "conformance client-go --duration 1m"])
@click.argument("programs", metavar="[PROGRAM]...", nargs=-1)
@option(
    "--duration",
    help="How long to run the programs while faults are injected.",
    metavar="DURATION",
    type=TIMEOUT,
    default=180.0,
)
@option("--report", help="Write the results table to this file.", metavar="FILE")
@option("--complete", help="Fail if any check had to be skipped.")
@option("--list", "is_list", help="List the programs without running them.")
@json_option
def conformance(
    programs: tuple[str, ...], duration: float, report: str | None, complete: bool, is_list: bool, as_json: bool
) -> int:
    """Test official clients and tools against emulated clusters.

    By default, this tests the official clients, JuiceFS, pd-ctl and a real PD on temporary clusters, and prints a
    table of results. Programs that are not installed are listed with installation advice. A missing program is an
    error only if you named it or passed --complete.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin_command("conformance", as_json, is_long=True, has_picture=False)

    async def execute() -> int:
        if is_list:
            names = yard.conformance_programs(programs, duration)
            return command.report_result(
                exit_codes.OK, lambda: console.print_line("\n".join(names)), programs=list(names)
            )
        found = await yard.conformance(report, programs=programs, duration_s=duration)
        is_enough = found.is_complete if complete else not (programs and found.absent)
        exit_code = exit_codes.OK if found.has_passed and is_enough else exit_codes.NOT_CONFORMANT
        return command.report_result(
            exit_code, lambda: console.print_line(found.summary), conformance=json_output.conformance_to_json(found)
        )

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["version"])
@json_option
def version(as_json: bool) -> int:
    """Print the Drillyard and Python versions."""
    from drillyard import __version__
    from drillyard.cli import exit_codes
    from drillyard.cli.runner import CommandRun
    from drillyard.output import console

    command = CommandRun("version", as_json)
    text = f"drillyard {__version__}, Python {sys.version.split()[0]}"
    return command.report_result(exit_codes.OK, lambda: console.print_line(text), version=__version__)
