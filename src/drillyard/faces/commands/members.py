"""Commands on members, made from the table of actions (`flows.actions`)."""

from __future__ import annotations

from typing import Any

import click

from drillyard.faces.commands.common import (
    begin,
    end_with_report,
    finish,
    json_option,
    name_option,
    option,
    together,
)
from drillyard.flows.actions import MemberAction, actions

measure_options = together(
    option("--measure", help="Measure the outage that clients see."),
    option("--timeout", help="With --measure: longest outage to wait for (60).", metavar="SECONDS", type=float),
    option("--watch", help="With --measure: how long to wait for PD's notice (0).", metavar="SECONDS", type=float),
)


def command_for(action: MemberAction, forms: tuple[MemberAction, ...]) -> click.Command:
    """The command of an action, with an option for each other form of it."""

    def run(members: tuple[str, ...], name: str, as_json: bool, **more: Any) -> int:
        asked = [form for form in forms if more.pop(form.option)]
        chosen = asked[0] if asked else action
        if chosen.takes_member and not members:
            raise click.MissingParameter(param_hint="'MEMBER'", param_type="argument")
        if not chosen.takes_member and members:
            raise click.BadParameter("it is about all members, so name none", param_hint=f"--{chosen.option}")
        if len(members) > 1 and not chosen.takes_several:
            raise click.BadParameter("it takes one member at a time", param_hint="'MEMBER'")
        if more.pop("measure", False):
            if len(members) > 1:
                raise click.BadParameter("it takes one member at a time", param_hint="--measure")
            return _measure(chosen, members[0], name, as_json, **more)
        for option_name, value in more.items():
            if value is not None:
                raise click.BadParameter("it goes with --measure", param_hint=f"--{option_name}")
        if len(members) > 1:
            return _act_on_each(chosen, members, name, as_json)
        return _act(chosen, "".join(members), name, as_json)

    metavar = "MEMBER..." if action.takes_several else "MEMBER"
    if any(not form.takes_member for form in forms):
        metavar = f"[{metavar}]"
    decorated: Any = json_option(run)
    if action.is_measurable:
        decorated = measure_options(decorated)
    for form in reversed(forms):
        decorated = option(f"--{form.option}", help=form.about)(decorated)
    decorated = click.argument("members", metavar=metavar, nargs=-1)(name_option(decorated))
    return click.command(action.command, help=action.about)(decorated)


def _act(action: MemberAction, member: str, name: str, as_json: bool) -> int:
    from drillyard.faces import console, document, exits
    from drillyard.judge.report import MemberRow

    command, yard = begin(action.command, as_json, is_long=not action.takes_member, has_picture=False)

    async def work() -> int:
        done = await yard.cluster(name).act(action.name, member)
        if isinstance(done, MemberRow):
            return command.end(exits.OK, lambda: console.show_members([done]), member=document.of_member(done))
        return end_with_report(command, done)

    return finish(command, work)


def _act_on_each(action: MemberAction, members: tuple[str, ...], name: str, as_json: bool) -> int:
    from drillyard.errors import DrillyardError
    from drillyard.faces import console, document, exits
    from drillyard.judge.report import MemberRow

    command, yard = begin(action.command, as_json)

    async def work() -> int:
        rows: list[MemberRow] = []
        try:
            async for done in yard.cluster(name).act_on_each(action.name, members):
                assert isinstance(done, MemberRow)
                rows.append(done)
        except DrillyardError:
            if rows and not as_json:
                console.show_members(rows)  # what was done before the one that was refused
            raise
        return command.end(
            exits.OK, lambda: console.show_members(rows), members=[document.of_member(row) for row in rows]
        )

    return finish(command, work)


def _measure(
    action: MemberAction, member: str, name: str, as_json: bool, timeout: float | None, watch: float | None
) -> int:
    from drillyard.faces import console, document, exits
    from drillyard.flows.measure import lines_of
    from drillyard.flows.up import TIMEOUT_S

    command, yard = begin(action.command, as_json, is_long=True, has_picture=False)
    timeout_s = TIMEOUT_S if timeout is None else timeout

    async def work() -> int:
        cluster = yard.cluster(name)
        report = await cluster.measure(action.name, member, timeout_s=timeout_s, watch_s=watch or 0.0)
        parts = {"member": document.of_member(report.row), "outage": document.of_outages(report)}
        trouble = report.trouble

        def show() -> None:
            console.show_members([report.row])
            for line in lines_of(report):
                console.say(line)
            if trouble is not None:
                console.show_trouble(trouble)

        return command.end(exits.OF_ENDING[report.ending], show, trouble, **parts)

    return finish(command, work)


def commands() -> dict[str, click.Command]:
    """One for each action of the table; other forms of an action are options of its command."""
    plain = [action for action in actions().values() if not action.option]
    forms = {
        one.command: tuple(f for f in actions().values() if f.option and f.command == one.command) for one in plain
    }
    return {action.command: command_for(action, forms[action.command]) for action in plain}
