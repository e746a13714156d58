"""`drillyard load`: run a YCSB or bank workload, print live statistics, and check the data afterwards."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import (
    POSITIVE_DURATION,
    SIZE,
    TIMEOUT,
    begin_command,
    json_option,
    name_option,
    option,
    run_with_recovery,
)
from drillyard.cli.help_pages import DocumentedCommand
from drillyard.cli.help_topics import PROPERTY_FILE, WORKLOAD_MIXES
from drillyard.model.plurals import format_count

if TYPE_CHECKING:
    from collections.abc import Sequence

    from drillyard.cli.runner import CommandRun
    from drillyard.load import Line, LoadPlan, LoadResult, RunningLoad


@click.command(
    cls=DocumentedCommand,
    sections=lambda: [WORKLOAD_MIXES, PROPERTY_FILE],
    examples=[
        "load a --rate 100 --duration 30s",
        "load bank --threads 4",
        "load ./workload.properties -p recordcount=5000",
    ],
)
@click.argument("workload", metavar="[WORKLOAD]", required=False)
@name_option
@option("--rate", help="Operations to start per second.", metavar="N", type=click.FloatRange(0))
@option("--threads", help="Number of concurrent clients.", metavar="N", type=click.IntRange(1))
@option("--duration", "duration_s", help="How long to run.", metavar="DURATION", type=POSITIVE_DURATION)
@option("--keys", help="Number of records or accounts.", metavar="N", type=click.IntRange(1))
@option("--value-bytes", help="Size of each record.", metavar="SIZE", type=SIZE)
@option("--distribution", help="Key distribution, such as zipfian or uniform.", metavar="NAME")
@option("--seed", help="Random seed.", metavar="N", type=int, default=1)
@option(
    "--timeout",
    "timeout_s",
    help="Timeout for each operation, including retries.",
    metavar="DURATION",
    type=TIMEOUT,
    default=5.0,
)
@click.option(
    "-P", "files", help="Read a YCSB or go-ycsb property file. Can be repeated.", metavar="FILE", multiple=True
)
@click.option("-p", "properties", help="Set a YCSB property. Can be repeated.", metavar="NAME=VALUE", multiple=True)
@click.option("--fill/--no-fill", help="Insert all records before the workload starts.", default=True)
@option("--history", help="Save the operation history to this file.", metavar="FILE")
@json_option
def load(
    workload: str | None, name: str, files: Sequence[str], properties: Sequence[str], as_json: bool, **wanted: Any
) -> int:
    """Run a workload, then check for lost or corrupt data.

    WORKLOAD is a YCSB core workload (a to f), bank, or the path of a YCSB property file. Without --duration, the
    workload runs until you press Ctrl-C. The exit code is 4 if any data is lost, wrong or unreadable.
    """
    from drillyard.output import console

    command, yard = begin_command("load", as_json)

    async def execute() -> int:
        plan = _build_load_plan(workload or ("core" if files else "a"), files, properties, wanted)
        async with yard.cluster(name).load(plan) as running:
            _stop_on_signals(running)
            async for line in running.follow():
                if not as_json and (text := _format_progress_line(line)):
                    console.print_line(text)
            return _report_load_result(command, await running.end())

    return run_with_recovery(command, execute)


def _build_load_plan(
    workload: str, files: Sequence[str], properties: Sequence[str], wanted: dict[str, Any]
) -> LoadPlan:
    import os

    from drillyard.errors import Misuse
    from drillyard.inputs.files import read_text
    from drillyard.load import LoadPlan
    from drillyard.load.properties import WORKLOADS, parse

    if workload not in WORKLOADS and (workload.count("/") or os.path.isfile(workload)):  # noqa: PTH113
        workload, files = "core", [workload, *files]
    given: dict[str, str] = {}
    for file in files:
        given |= parse(read_text(file, or_latin_1=True))
    for pair in properties:
        key, is_pair, value = pair.partition("=")
        if not is_pair:
            raise Misuse(f"{pair!r} is not a valid property", "use -p NAME=VALUE")
        given[key] = value
    return LoadPlan(workload, properties=given, **wanted)


def _stop_on_signals(running: RunningLoad) -> None:
    """Make SIGINT and SIGTERM stop the workload and start the final data check.

    The data check normally waits for unreadable records to become readable. A second signal cuts that wait short.
    """
    import asyncio
    import signal

    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, running.interrupt)


def _format_progress_line(line: Line) -> str:
    match line["kind"]:
        case "started":
            return "preparing the records"
        case "ready":
            ignored = f"; ignored properties: {', '.join(line['ignored'])}" if line["ignored"] else ""
            return f"workload started{ignored}"
        case "second":
            return f"{line['operations']:>7}/s   {line['failed']:>5} failed   {_format_latencies(line)}".rstrip()
        case "failure":
            return ": ".join(("failed", *filter(None, (line["key"], line["why"]))))
    return ""


def _format_latencies(line: Line) -> str:
    found = {percent: line[f"p{percent}_ms"] for percent in (50, 95, 99)}
    return "   ".join(f"p{percent} {value:.1f} ms" for percent, value in found.items() if value is not None)


def _report_load_result(command: CommandRun, end: LoadResult) -> int:
    from dataclasses import asdict

    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    parts: dict[str, Any] = {"load": asdict(end)}
    if end.lost or end.wrong:
        parts["error"] = json_output.error_to_json("writes-lost", "acknowledged writes were lost, or data is wrong")
    elif not end.is_good:
        parts["error"] = json_output.error_to_json("not-ready", "the final check could not read all of the data")

    def print_as_text() -> None:
        rate = end.operations / end.seconds if end.seconds else 0.0
        console.print_line(
            f"{format_count(end.operations, 'operation')} in {end.seconds:.0f} s ({rate:,.0f}/s), {end.failed:,} failed"
        )
        if end.not_found:
            console.print_line(f"{format_count(end.not_found, 'read')} found no record")
        console.print_line(f"data: {format_data_check(end)}")
        for text in end.explanations:
            console.print_line(text)
        console.print_line(f"history: {end.history}")

    return command.report_result(exit_codes.OK if end.is_good else exit_codes.NOT_READY, print_as_text, **parts)


def format_data_check(end: LoadResult) -> str:
    """Summarise the data check in one line."""

    lost = f"{end.lost:,} lost" if end.lost else "check incomplete" if end.undecided else "none lost"
    words = [f"{format_count(end.acknowledged, 'acknowledged write')}, {lost}"]
    if end.unknown:
        words.append(f"{end.unknown:,} with an unknown outcome")
    if end.wrong:
        words.append(f"{format_count(end.wrong, 'record')} with wrong data")
    if end.undecided:
        words.append(f"{format_count(end.undecided, 'record')} could not be read")
    return ", ".join(words)
