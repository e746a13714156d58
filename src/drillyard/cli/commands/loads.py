"""`drillyard load`: YCSB's workloads and the bank, live, with the verdict on the data at the end."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import (
    POSITIVE_DURATION,
    SIZE,
    TIMEOUT,
    begin,
    finish,
    json_option,
    name_option,
    option,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from drillyard.load import Line, LoadPlan, LoadResult, RunningLoad


@click.command()
@click.argument("workload", metavar="[WORKLOAD]", required=False)
@name_option
@option("--rate", help="Start this many operations a second.", metavar="N", type=click.FloatRange(0))
@option("--threads", help="Number of clients at once.", metavar="N", type=click.IntRange(1))
@option("--duration", "duration_s", help="End after this time.", metavar="DURATION", type=POSITIVE_DURATION)
@option("--keys", help="Number of records or accounts.", metavar="N", type=click.IntRange(1))
@option("--value-bytes", help="Size of a record.", metavar="SIZE", type=SIZE)
@option("--distribution", help="How keys are chosen, such as zipfian or uniform.", metavar="NAME")
@option("--seed", help="Decides which operations come.", metavar="N", type=int, default=1)
@option(
    "--timeout",
    "timeout_s",
    help="When an operation has failed.",
    metavar="DURATION",
    type=TIMEOUT,
    default=5.0,
)
@click.option("-P", "files", help="A property file of YCSB or go-ycsb.", metavar="FILE", multiple=True)
@click.option("-p", "properties", help="A property of YCSB.", metavar="NAME=VALUE", multiple=True)
@click.option("--fill/--no-fill", help="Write all records first.", default=True)
@option("--history", help="Keep the history in this file.", metavar="FILE")
@json_option
def load(
    workload: str | None, name: str, files: Sequence[str], properties: Sequence[str], as_json: bool, **wanted: Any
) -> int:
    """Put load on a cluster, and check its data at the end.

    WORKLOAD is one of YCSB's (a to f), bank (transactions), or a property file of
    YCSB. Without --duration the load runs until Ctrl-C, which ends it with its
    verdict.
    """
    from drillyard.output import console

    command, yard = begin("load", as_json)

    async def work() -> int:
        plan = _plan(workload or ("core" if files else "a"), files, properties, wanted)
        async with yard.cluster(name).load(plan) as running:
            _end_on_signals(running)
            async for line in running.follow():
                if not as_json and (text := _line_text(line)):
                    console.say(text)
            return _ended(command, await running.end())

    return finish(command, work)


def _plan(workload: str, files: Sequence[str], properties: Sequence[str], wanted: dict[str, Any]) -> LoadPlan:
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
            raise Misuse(f"{pair!r} is not a property", "write -p name=value")
        given[key] = value
    return LoadPlan(workload, properties=given, **wanted)


def _end_on_signals(running: RunningLoad) -> None:
    """The first signal ends the load, and its verdict is waited for; a second one does not wait for unreadable data."""
    import asyncio
    import signal

    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, running.interrupt)


def _line_text(line: Line) -> str:
    match line["kind"]:
        case "started":
            return "preparing the records"
        case "ready":
            ignored = f"; without effect: {', '.join(line['ignored'])}" if line["ignored"] else ""
            return f"the load begins{ignored}"
        case "second":
            return f"{line['operations']:>7}/s   {line['failed']:>5} failed   {_times(line)}".rstrip()
        case "failure":
            return ": ".join(("failed", *filter(None, (line["key"], line["why"]))))
    return ""


def _times(line: Line) -> str:
    found = {percent: line[f"p{percent}_ms"] for percent in (50, 95, 99)}
    return "   ".join(f"p{percent} {value:.1f} ms" for percent, value in found.items() if value is not None)


def _ended(command: Any, end: LoadResult) -> int:
    from dataclasses import asdict

    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    parts: dict[str, Any] = {"load": asdict(end)}
    if end.lost or end.wrong:
        parts["error"] = json_output.of_error("writes-lost", "acknowledged writes are lost, or data is wrong")
    elif not end.is_good:
        parts["error"] = json_output.of_error("not-ready", "not all data could be read at the end")

    def show() -> None:
        rate = end.operations / end.seconds if end.seconds else 0.0
        console.say(f"{end.operations:,} operations in {end.seconds:.0f} s ({rate:,.0f}/s), {end.failed:,} failed")
        if end.not_found:
            console.say(f"{end.not_found:,} reads found nothing")
        console.say(f"data: {data_words(end)}")
        for text in end.explanations:
            console.say(text)
        console.say(f"history: {end.history}")

    return int(command.end(exit_codes.OK if end.is_good else exit_codes.NOT_READY, show, **parts))


def data_words(end: LoadResult) -> str:
    """The verdict in a line."""
    words = [f"{end.acknowledged:,} acknowledged writes, {f'{end.lost:,} lost' if end.lost else 'none lost'}"]
    if end.unknown:
        words.append(f"{end.unknown:,} with an unknown outcome")
    if end.wrong:
        words.append(f"{end.wrong:,} records with wrong data")
    if end.undecided:
        words.append(f"{end.undecided:,} records could not be read")
    return ", ".join(words)
