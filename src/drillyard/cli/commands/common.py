"""Options and helpers shared by the commands.

To keep `--help` fast, only Click and small tables are imported at module level.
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
    from drillyard.watch.receiver import AlertReceiver

F = TypeVar("F", bound="Callable[..., Any]")
DEFAULT_CLUSTER_NAME = "default"


class QuantityParamType(click.ParamType):  # type: ignore[type-arg]
    """Click parameter type for a duration or a size.

    `reader` is the name of a parser in `inputs.quantities`. `bounds` is a Click range that validates the parsed
    number.
    """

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


DURATION = QuantityParamType("parse_seconds")
POSITIVE_DURATION = QuantityParamType("parse_seconds", click.FloatRange(0, min_open=True))
TIMEOUT = QuantityParamType("parse_timeout")
MINUTES = QuantityParamType("parse_timeout", unit="m")
INTERVAL = QuantityParamType("parse_whole_seconds", click.IntRange(1, 3600))
SIZE = QuantityParamType("parse_bytes", click.IntRange(1))


def option(*names: str, help: str, metavar: str | None = None, **more: Any) -> Callable[[F], F]:
    """Declare an option that takes a value, or a flag if `metavar` is omitted."""
    is_flag = True if metavar is None else None  # is_flag=False would make the value optional
    return click.option(*names, help=help, metavar=metavar, is_flag=is_flag, **more)


def combine_options(*options: Callable[[F], F]) -> Callable[[F], F]:
    """Combine option decorators into one. The help lists the options in the order given."""

    def add(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return add


def as_click_options(options: Iterable[Option]) -> Callable[[F], F]:
    """Return a decorator that adds a Click option for each of the given cluster options."""
    return combine_options(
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


name_option = option(
    "--name",
    "-n",
    help="Cluster name.",
    metavar="NAME",
    default=DEFAULT_CLUSTER_NAME,
    envvar="DRILLYARD_CLUSTER",
    show_envvar=True,
)
new_name_option = option("--name", "-n", help="Cluster name (default: chosen automatically).", metavar="NAME")
json_option = option("--json", "as_json", help="Print the result as JSON.")
shape_options = as_click_options(SHAPE)
image_options = as_click_options(IMAGES)
cluster_options = as_click_options(WANTED)


def timeout_option(field: str) -> Callable[[F], F]:
    return option(
        "--timeout",
        field,
        help="How long to wait for the health checks to pass.",
        metavar="DURATION",
        type=TIMEOUT,
        default=60.0,
    )


def parse_name_value(word: str) -> tuple[str, str]:
    name, sign, value = word.partition("=")
    if not sign:
        raise click.UsageError(f"expected NAME=VALUE, such as member=tikv1, but got {word!r}")
    return name, value


def parse_receiver_url(url: str) -> AlertReceiver:
    """Parse the URL of an HTTP receiver, raising a Click error if it is invalid."""
    from drillyard.errors import Misuse
    from drillyard.watch.receiver import AlertReceiver

    try:
        return AlertReceiver.from_url(url)
    except Misuse as error:
        raise click.BadParameter(str(error)) from None


@contextmanager
def require_extra(name: str) -> Iterator[None]:
    """Wrap imports that need an optional extra, turning a missing package into `Misuse` with installation advice."""
    from drillyard.errors import Misuse

    try:
        yield
    except ModuleNotFoundError as missing:
        from drillyard.system.extras import advise_installing

        raise Misuse(f"this command needs the package {missing.name}", advise_installing(name)) from missing


def begin_command(
    command: str, as_json: bool, *, is_long: bool = False, has_picture: bool = True
) -> tuple[CommandRun, Yard]:
    from drillyard.api import Yard
    from drillyard.cli.runner import CommandRun

    begun = CommandRun(command, as_json, is_long, has_picture)
    return begun, Yard(listener=begun.listener)


def run_with_recovery(command: CommandRun, work: Callable[[], Awaitable[int]]) -> int:
    """Undo any faults left behind by a killed process, then run `work` and return its exit code."""
    from drillyard.api import Yard
    from drillyard.cli.runner import run

    async def recover_and_run() -> int:
        for left in await Yard().recover():
            what = f"fault {left.id} ({left.fault.kind} on {left.fault.target} in cluster {left.deployment!r})"
            click.echo(f"undone: {what}, left behind by a program that was killed", err=True)
        return await work()

    return run(command, recover_and_run)


def print_health_result(command: CommandRun, report: Report) -> int:
    """Print that the cluster is healthy, or why it is not, and return the matching exit code."""
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    problem = report.trouble

    def print_as_text() -> None:
        if problem is not None:
            console.show_problem(problem)
            return
        console.show_failure_tolerance(report.survivability)
        console.show_ready(report)

    return command.report_result(
        exit_codes.BY_OUTCOME[report.ending], print_as_text, problem, report=json_output.report_to_json(report)
    )
