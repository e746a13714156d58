"""Member commands such as `kill` and `scale`, generated from the signatures of their actions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from drillyard.actions.parameters import Parameter
from drillyard.actions.table import Action, TopLevelCommand, actions
from drillyard.cli.commands.common import (
    TIMEOUT,
    begin_command,
    combine_options,
    json_option,
    name_option,
    option,
    print_health_result,
    run_with_recovery,
)
from drillyard.cli.help_pages import DocumentedCommand

if TYPE_CHECKING:
    from drillyard.api import Cluster
    from drillyard.cli.runner import CommandRun

EXAMPLES = {
    "scale": ["scale --tikv 5"],
    "start": ["start tikv1"],
    "stop": ["stop tikv1", "stop pd0 tikv2"],
    "restart": ["restart tikv1", "restart --rolling"],
    "kill": ["kill tikv1", "kill pd0 --measure"],
    "pause": ["pause tikv1", "pause tikv1 --measure --watch 30s"],
    "resume": ["resume tikv1"],
    "replace": ["replace tikv1"],
}

measure_options = combine_options(
    option("--measure", help="Measure the outage that clients see."),
    option(
        "--timeout",
        help="With --measure: how long to wait for service to recover (default: 60s).",
        metavar="DURATION",
        type=TIMEOUT,
    ),
    option(
        "--watch",
        help="With --measure: how long to wait for PD to notice the outage (default: 0s).",
        metavar="DURATION",
        type=TIMEOUT,
    ),
)


def build_command(action: Action, forms: Mapping[str, Action]) -> click.Command:
    """Build the CLI command for an action.

    The action's `member` parameter becomes a positional argument, and its other parameters become options. `forms`
    maps flags to alternative actions. For example, `restart --rolling` runs the `rolling-restart` action.
    """
    own = action.command or TopLevelCommand()
    options = [parameter for parameter in action.parameters if parameter.name != "member"]

    def run(name: str, as_json: bool, members: tuple[str, ...] = (), **more: Any) -> int:
        flag = next((flag for flag in forms if more.pop(flag)), "")
        chosen, arguments = forms.get(flag, action), {parameter.name: more.pop(parameter.name) for parameter in options}
        if _takes_member(chosen) and not members:
            raise click.MissingParameter(param_hint="'MEMBER'", param_type="argument")
        if not _takes_member(chosen) and members:
            raise click.BadParameter("applies to all members, so omit MEMBER", param_hint=f"--{flag}")
        if len(members) > 1 and not own.takes_several:
            raise click.BadParameter("this command takes one member at a time", param_hint="'MEMBER'")
        if more.pop("measure", False):
            if len(members) != 1:
                raise click.BadParameter("can measure only one member at a time", param_hint="--measure")
            return _measure_outage(chosen, members[0], name, as_json, **more)
        for option_name, value in more.items():
            if value is not None:
                raise click.BadParameter("requires --measure", param_hint=f"--{option_name}")
        if len(members) > 1:
            return _act_on_each(chosen, members, name, as_json)
        command, yard = begin_command(action.name, as_json, is_long=not members, has_picture=False)
        return run_with_recovery(
            command, partial(_run_action, command, yard.cluster(name), chosen, *members, **arguments)
        )

    decorated: Any = json_option(run)
    if own.is_measurable:
        decorated = measure_options(decorated)
    for flag, form in forms.items():
        decorated = option(f"--{flag}", help=form.about)(decorated)
    decorated = combine_options(*map(_build_option, options), name_option)(decorated)
    if _takes_member(action):
        metavar = "MEMBER..." if own.takes_several else "MEMBER"
        metavar = metavar if all(map(_takes_member, forms.values())) else f"[{metavar}]"
        decorated = click.argument("members", metavar=metavar, nargs=-1)(decorated)
    examples = EXAMPLES.get(action.name, ())
    return click.command(action.name, cls=DocumentedCommand, help=action.help, examples=examples)(decorated)


def _takes_member(action: Action) -> bool:
    return any(parameter.name == "member" for parameter in action.parameters)


def _build_option(parameter: Parameter) -> Callable[[Any], Any]:
    flag, about = parameter.name.removesuffix("_s"), f"{parameter.about[0].upper()}{parameter.about[1:]}."
    metavar, type_ = ("N", parameter.types[-1]) if flag == parameter.name else ("DURATION", TIMEOUT)
    more = {"type": type_, "default": parameter.default, "required": parameter.is_required}
    return option(f"--{flag.replace('_', '-')}", parameter.name, help=about, metavar=metavar, **more)


async def _run_action(command: CommandRun, cluster: Cluster, action: Action, member: str = "", **arguments: Any) -> int:
    from drillyard.cli import exit_codes
    from drillyard.health.report import MemberRow
    from drillyard.output import console, json_output

    done = await cluster.act(action.name, member, **arguments)
    if isinstance(done, MemberRow):
        return command.report_result(
            exit_codes.OK, lambda: console.show_members([done]), member=json_output.member_to_json(done)
        )
    return print_health_result(command, done)


def _act_on_each(action: Action, members: tuple[str, ...], name: str, as_json: bool) -> int:
    from drillyard.cli import exit_codes
    from drillyard.errors import DrillyardError
    from drillyard.health.report import MemberRow
    from drillyard.output import console, json_output

    command, yard = begin_command(action.name, as_json)

    async def execute() -> int:
        rows: list[MemberRow] = []
        try:
            async for done in yard.cluster(name).act_on_each(action.name, members):
                assert isinstance(done, MemberRow)
                rows.append(done)
        except DrillyardError:
            if rows and not as_json:
                console.show_members(rows)  # the members that were handled before the error
            raise
        return command.report_result(
            exit_codes.OK, lambda: console.show_members(rows), members=[json_output.member_to_json(row) for row in rows]
        )

    return run_with_recovery(command, execute)


def _measure_outage(
    action: Action, member: str, name: str, as_json: bool, timeout: float | None, watch: float | None
) -> int:
    from drillyard.cli import exit_codes
    from drillyard.operations.measure_outage import format_outage_report
    from drillyard.output import console, json_output
    from drillyard.runtimes.contract import TIMEOUT_S

    command, yard = begin_command(action.name, as_json, is_long=True, has_picture=False)
    timeout_s = TIMEOUT_S if timeout is None else timeout

    async def execute() -> int:
        cluster = yard.cluster(name)
        report = await cluster.measure(action.name, member, timeout_s=timeout_s, watch_s=watch or 0.0)
        parts = {"member": json_output.member_to_json(report.row), "outage": json_output.outages_to_json(report)}
        problem = report.trouble

        def print_as_text() -> None:
            console.show_members([report.row])
            for line in format_outage_report(report):
                console.print_line(line)
            if problem is not None:
                console.show_problem(problem)

        return command.report_result(exit_codes.BY_OUTCOME[report.ending], print_as_text, problem, **parts)

    return run_with_recovery(command, execute)


def commands() -> dict[str, click.Command]:
    own = [(action, action.command.option_of) for action in actions().values() if action.command is not None]
    return {
        action.name: build_command(
            action, {one.name.removesuffix(f"-{of}"): one for one, of in own if of == action.name}
        )
        for action, option_of in own
        if not option_of
    }
