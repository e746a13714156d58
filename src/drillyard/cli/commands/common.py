"""The common parts of the commands: options, and how each is begun and finished.

Only Click and tables are imported at the start, so that help comes at once.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import click

from drillyard.inputs.cluster_options import IMAGES, SHAPE, WANTED, Option

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator

    from drillyard.api import Yard
    from drillyard.cli.runner import CommandRun
    from drillyard.health.report import Report
    from drillyard.watch.receiver import Receiver

F = TypeVar("F", bound="Callable[..., Any]")
DEFAULT = "default"


class Quantity(click.ParamType):  # type: ignore[type-arg]
    """A duration or a size. `reader` is a function of `inputs.quantities`; `bounds` checks the number it gives."""

    def __init__(self, reader: str, bounds: Any = None, **more: str) -> None:
        self.name = reader
        self._bounds = bounds
        self._more = more

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        from drillyard.inputs import limits, quantities

        try:
            number = getattr(quantities, self.name)(value, **self._more)
        except limits.BadInput as error:
            self.fail(str(error), param, ctx)
        return number if self._bounds is None else self._bounds.convert(number, param, ctx)


DURATION = Quantity("seconds")
POSITIVE_DURATION = Quantity("seconds", click.FloatRange(0, min_open=True))
TIMEOUT = Quantity("timeout")
MINUTES = Quantity("timeout", unit="m")
INTERVAL = Quantity("whole_seconds", click.IntRange(1, 3600))
SIZE = Quantity("byte_count", click.IntRange(1))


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
            option(
                f"--{one.flag}",
                one.name,
                help=one.about,
                metavar=one.metavar,
                type=TIMEOUT if one.is_duration else one.type,
                default=one.default,
            )
            for one in options
        )
    )


name_option = option("--name", "-n", help="Name of the deployment.", metavar="NAME", default=DEFAULT)
new_name_option = option("--name", "-n", help="Its name; chosen if left out.", metavar="NAME")
json_option = option("--json", "as_json", help="Print one JSON document on stdout.")
shape_options = flags_of(SHAPE)
image_options = flags_of(IMAGES)
wanted_options = flags_of(WANTED)


def timeout_option(field: str) -> Callable[[F], F]:
    return option(
        "--timeout", field, help="How long to wait for all gates.", metavar="DURATION", type=TIMEOUT, default=60.0
    )


def pair_of(word: str) -> tuple[str, str]:
    name, sign, value = word.partition("=")
    if not sign:
        raise click.UsageError(f"{word!r} is not NAME=VALUE, such as member=tikv1")
    return name, value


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
    from drillyard.api import Yard
    from drillyard.cli.runner import CommandRun

    begun = CommandRun(command, as_json, is_long, has_picture)
    return begun, Yard(listener=begun.listener)


def finish(command: CommandRun, work: Callable[[], Awaitable[int]]) -> int:
    """Run the work to its exit code; first undo faults that a program which was killed has left behind."""
    from drillyard.api import Yard
    from drillyard.cli.runner import run

    async def recovered() -> int:
        for left in await Yard().recover():
            what = f"fault {left.id} ({left.fault.kind} on {left.fault.target} of {left.deployment!r})"
            click.echo(f"undone: {what}, left behind by a program that was killed", err=True)
        return await work()

    return run(command, recovered)


def end_with_report(command: CommandRun, report: Report) -> int:
    """End a command that leaves a cluster ready, or says why it is not."""
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    trouble = report.trouble

    def show() -> None:
        if trouble is not None:
            console.show_trouble(trouble)
            return
        console.show_survivability(report.survivability)
        console.show_ready(report)

    return command.end(exit_codes.OF_ENDING[report.ending], show, trouble, report=json_output.of_report(report))
