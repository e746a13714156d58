"""The common parts of the commands: options, and how each is begun and finished.

Only Click and tables are imported at the start, so that help comes at once.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import click

from drillyard.faces.options import SHAPE, WANTED, Option

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator

    from drillyard.faces.api import Yard
    from drillyard.faces.runner import CommandRun
    from drillyard.judge.report import Report
    from drillyard.watch.receiver import Receiver

F = TypeVar("F", bound="Callable[..., Any]")
DEFAULT = "default"
UNITS = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def option(*names: str, help: str, metavar: str | None = None, **more: Any) -> Callable[[F], F]:
    """An option with a value, or without `metavar` a flag."""
    is_flag = True if metavar is None else None  # with False the value could be left out
    return click.option(*names, help=help, metavar=metavar, is_flag=is_flag, **more)


def together(*options: Callable[[F], F]) -> Callable[[F], F]:
    """Options that go together, in this order in the help."""

    def add(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return add


def flags_of(options: Iterable[Option]) -> Callable[[F], F]:
    """Options of the table, as flags."""
    return together(
        *(
            option(f"--{one.flag}", one.name, help=one.about, metavar=one.metavar, type=one.type, default=one.default)
            for one in options
        )
    )


name_option = option("--name", "-n", help="Name of the deployment.", metavar="NAME", default=DEFAULT)
new_name_option = option("--name", "-n", help="Its name; chosen if left out.", metavar="NAME")
json_option = option("--json", "as_json", help="Print one JSON document on stdout.")
shape_options = flags_of(SHAPE)
wanted_options = flags_of(WANTED)


def timeout_option(field: str) -> Callable[[F], F]:
    return option("--timeout", field, help="How long to wait for all gates.", metavar="SECONDS", default=60.0)


def span(text: str) -> float:
    """A time with its unit, such as 30s, 10m or 2h, in seconds."""
    number, unit = text[:-1], text[-1:]
    if not number.isdecimal() or unit not in UNITS:
        raise click.BadParameter(f"{text!r} is not a duration; write it as 30s, 10m or 2h")
    return int(number) * UNITS[unit]


def receiver(url: str) -> Receiver:
    """The web server at a URL."""
    from drillyard.errors import Misuse
    from drillyard.watch.receiver import Receiver

    try:
        return Receiver.of(url)
    except Misuse as error:
        raise click.BadParameter(str(error)) from None


@contextmanager
def extra(name: str) -> Iterator[None]:
    """For imports of packages that this extra brings. Raises Misuse, with the command that installs it."""
    from drillyard.errors import Misuse

    try:
        yield
    except ModuleNotFoundError as missing:
        fix = f"install it with `pip install 'drillyard[{name}]'`"
        raise Misuse(f"this command needs the package {missing.name}", fix) from missing


def begin(command: str, as_json: bool, *, is_long: bool = False, has_picture: bool = True) -> tuple[CommandRun, Yard]:
    from drillyard.faces.api import Yard
    from drillyard.faces.runner import CommandRun

    begun = CommandRun(command, as_json, is_long, has_picture)
    return begun, Yard(listener=begun.listener)


def finish(command: CommandRun, work: Callable[[], Awaitable[int]]) -> int:
    """Run the work to its exit code; first undo faults that a program which was killed has left behind."""
    from drillyard.faces.api import Yard
    from drillyard.faces.runner import run

    async def recovered() -> int:
        for left in await Yard().recover():
            what = f"fault {left.id} ({left.fault.kind} on {left.fault.target} of {left.deployment!r})"
            click.echo(f"undone: {what}, left behind by a program that was killed", err=True)
        return await work()

    return run(command, recovered)


def end_with_report(command: CommandRun, report: Report) -> int:
    """End a command that leaves a cluster ready, or says why it is not."""
    from drillyard.faces import console, document, exits

    trouble = report.trouble

    def show() -> None:
        if trouble is not None:
            console.show_trouble(trouble)
            return
        console.show_survivability(report.survivability)
        console.show_ready(report)

    return command.end(exits.OF_ENDING[report.ending], show, trouble, report=document.of_report(report))
