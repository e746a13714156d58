"""`drillyard drill`: list, show, run, answer, grade, report."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.faces.commands.common import begin, finish, flags_of, json_option, option
from drillyard.faces.options import WANTED

if TYPE_CHECKING:
    from collections.abc import Sequence

    from drillyard.drills.run import GradedTrial
    from drillyard.faces.runner import CommandRun


CLUSTER_OPTIONS = ("topology", "pd_binary", "tikv_binary", "runtime")
ON_CALL = """You are on call for the cluster {name!r}. Its incidents appear here.
Use any command with --name {name}.
Name the cause (`drillyard drill causes`): `drillyard drill answer --cause CAUSE MEMBER`
When it is over: `drillyard drill answer --done`"""


@click.group()
def drill() -> None:
    """Test an operator: a fault, an answer, a grade."""


@drill.command("list")
@json_option
def list_(as_json: bool) -> int:
    """Show the drills that there are."""
    from drillyard.drills import drill as drills
    from drillyard.faces import console, exits

    command, _ = begin("drill list", as_json)
    found = [{"name": name, "title": drills.load(name, 1).title} for name in drills.names()]

    def show() -> None:
        for one in found:
            console.say(f"{one['name']:<16} {one['title']}")

    return command.end(exits.OK, show, drills=found)


@drill.command()
@click.argument("name", metavar="DRILL")
def show(name: str) -> int:
    """Print a drill: its fault, its truth, its limits. A copy of the text is a drill of your own."""
    from drillyard.drills import drill as drills
    from drillyard.faces import console, exits

    command, _ = begin("drill show", as_json=False)

    async def work() -> int:
        text = drills.text_of(name)
        return command.end(exits.OK, lambda: console.say(text.rstrip()))

    return finish(command, work)


@drill.command()
@click.argument("name", metavar="[DRILL]", required=False)
@option("--operator", help="Who is tested; see below.", metavar="WHO", default="rules")
@option(
    "--trials", help="Run it so many times, with different seeds.", metavar="N", type=click.IntRange(min=1), default=1
)
@option("--all", "is_all", help="Run every drill of `drill list`.")
@option("--seed", help="Decides what the drill leaves to chance.", metavar="N", type=click.IntRange(min=0))
@option("--name", "-n", "deployment", help="Name of the cluster.", metavar="NAME", default="drill")
@flags_of(one for one in WANTED if one.name in CLUSTER_OPTIONS)
@json_option
def run(name: str | None, is_all: bool, **wanted: Any) -> int:
    """Run a drill on a cluster made for it, and grade the operator.

    DRILL is a name of `drill list`, or a file (TOML).

    Operators: rules (a good one), none, random, human (you), exec:COMMAND (your
    program finds its pager and tools at the address in DRILLYARD_SESSION), mcp (any
    MCP client).

    Each of several trials has a fresh cluster. A table at the end sums them up.
    """
    if (name is None) != is_all:
        raise click.UsageError("give one DRILL, or --all")
    import asyncio

    from drillyard.drills.run import fresh_seed, new_folder
    from drillyard.drills.story import TapePrinter
    from drillyard.faces import console
    from drillyard.operators.table import operator_of

    as_json, trials = wanted["as_json"], wanted["trials"]
    cluster = {option: wanted[option] for option in CLUSTER_OPTIONS}
    command, yard = begin("drill run", as_json)

    async def work() -> int:
        names = [name] if name is not None else _all_drills(cluster)
        first = wanted["seed"] if wanted["seed"] is not None else fresh_seed()
        planned = [(one, first + number) for one in names for number in range(trials)]
        is_one = len(planned) == 1
        folder = None if is_one else new_folder(yard.home)
        done: list[GradedTrial] = []
        for number, (one, seed) in enumerate(planned, 1):
            operator = operator_of(wanted["operator"], seed, yard.home, console.complain, wanted["deployment"])
            if not is_one and not as_json:
                console.say(f"trial {number} of {len(planned)}: {one}, seed {seed}")
            if operator.name == "human":
                console.complain(console.as_called(ON_CALL.format(name=wanted["deployment"])))
            story = TapePrinter(hides_truth=operator.is_told)

            def on_event(event: Any, story: TapePrinter = story) -> None:
                if not as_json and (line := story.line(event)):
                    console.say(line)

            try:
                found = await yard.drill(
                    one,
                    operator,
                    seed=seed,
                    name=wanted["deployment"],
                    hear=on_event,
                    tapes=folder,
                    **cluster,
                )
            except asyncio.CancelledError:
                if done:
                    report_them = f"{console.program()} drill report {folder}"
                    console.complain(f"{len(done)} of {len(planned)} trials are over; a page of them: {report_them}")
                raise
            if is_one:
                return _graded(command, found)
            if not as_json:
                _show_grade(found)
                console.say()
            done.append(found)
        return _summed_up(command, done)

    return finish(command, work)


@drill.command()
@click.argument("tape", metavar="TAPE")
@json_option
def grade(tape: str, as_json: bool) -> int:
    """Grade a tape again, and print what happened in the trial."""
    from pathlib import Path

    from drillyard.drills.run import grade_tape
    from drillyard.drills.story import TapePrinter
    from drillyard.faces import console

    command, _ = begin("drill grade", as_json)

    async def work() -> int:
        result = grade_tape(Path(tape))
        story = TapePrinter()
        for event in result.events if not as_json else ():
            if line := story.line(event):
                console.say(line)
        return _graded(command, result)

    return finish(command, work)


@drill.command()
@click.argument("tapes", metavar="TAPE [TAPE ...]", nargs=-1, required=True)
@option("--output", "-o", help="Write the page here, not beside the first tape.", metavar="FILE")
def report(tapes: tuple[str, ...], output: str | None) -> int:
    """Make a page of a trial, or one that compares several.

    A folder stands for the tapes in it.
    """
    from pathlib import Path

    from drillyard.drills.reporting import write_report
    from drillyard.faces import console, exits

    command, _ = begin("drill report", as_json=False)

    async def work() -> int:
        path = write_report([Path(tape) for tape in tapes], Path(output) if output else None, console.complain)
        return command.end(exits.OK, lambda: console.say(f"page: {path}"))

    return finish(command, work)


@drill.command()
@option("--cause", help="Name what is wrong; `drill causes` lists the names.", metavar="CAUSE")
@click.argument("members", metavar="[MEMBER ...]", nargs=-1)
@option("--done", "is_done", help="Say that the incident is over.")
@option("--name", "-n", "deployment", help="The drill's cluster, when several drills run.", metavar="NAME")
def answer(cause: str | None, members: tuple[str, ...], is_done: bool, deployment: str | None) -> int:
    """Answer as the operator of the drill that runs now."""
    if (cause is None) == (not is_done):
        raise click.UsageError("give --cause CAUSE with its members, or --done")
    from drillyard.faces import console, exits
    from drillyard.operators.person import answer as send_answer

    command, yard = begin("drill answer", as_json=False)

    async def work() -> int:
        await send_answer(yard.home, cause, members, deployment)
        answer_text = "the incident is over" if is_done else f"{cause}, {', '.join(members) or 'no member'}"
        return command.end(exits.OK, lambda: console.say(f"recorded: {answer_text}"))

    return finish(command, work)


@drill.command()
@json_option
def causes(as_json: bool) -> int:
    """Show the causes that a diagnosis can name."""
    from drillyard.faces import console, exits
    from drillyard.judge.causes.catalogue import CAUSES

    command, _ = begin("drill causes", as_json)

    def show() -> None:
        for name, about in CAUSES.items():
            console.say(f"{name:<22} {about}")

    return command.end(exits.OK, show, causes=dict(CAUSES))


def _all_drills(cluster: dict[str, Any]) -> list[str]:
    """Those that such a cluster can have; the others are named."""
    from drillyard.drills import drill as drills
    from drillyard.drills.run import request_for
    from drillyard.errors import Misuse
    from drillyard.faces import console
    from drillyard.faces.api import Wanted

    found, asked = [], Wanted(**cluster).request("drill")
    for name in drills.names():
        try:
            request_for(drills.load(name, 1), asked)
            found.append(name)
        except Misuse as refused:
            console.complain(f"{name} is left out: {refused.problem}")
    if not found:
        raise Misuse("no drill runs on such a cluster", "the lines above say why")
    return found


def _graded(command: CommandRun, result: GradedTrial) -> int:
    return command.end(_exit_code([result]), lambda: _show_grade(result), trial=_document_of(result))


def _summed_up(command: CommandRun, trials: Sequence[GradedTrial]) -> int:
    """The end of several trials."""
    from drillyard.drills.campaigns import campaign_of
    from drillyard.drills.summary import campaign_lines
    from drillyard.faces import console

    drills = dict.fromkeys(one.trial.drill for one in trials)
    found = {name: campaign_of(one.grade for one in trials if one.trial.drill == name) for name in drills}

    def show() -> None:
        for line in campaign_lines(found):
            console.say(line)
        console.say(f"tapes: {trials[0].tape.parent}")
        console.say(f"a page of them: {console.program()} drill report {trials[0].tape.parent}")

    summary = [
        {
            "drill": name,
            "passed": one.passed,
            "counted": one.counted,
            "void": one.void,
            "interval": list(one.interval),
            "medians": {clock: times.median for clock, times in one.times.items()},
        }
        for name, one in found.items()
    ]
    return command.end(_exit_code(trials), show, trials=[_document_of(one) for one in trials], summary=summary)


def _exit_code(trials: Sequence[GradedTrial]) -> int:
    from drillyard.drills.grading import GradeResult
    from drillyard.faces import exits

    results = {one.grade.result for one in trials}
    if GradeResult.FAILED in results:
        return exits.NOT_PASSED
    return exits.NOT_READY if GradeResult.VOID in results else exits.OK


def _show_grade(result: GradedTrial) -> None:
    from drillyard.drills.story import grade_lines
    from drillyard.faces import console

    for line in grade_lines(result.grade, result.trial.truth):
        console.say(line)
    console.say(f"tape: {result.tape}")


def _document_of(result: GradedTrial) -> dict[str, Any]:
    from dataclasses import asdict

    trial = {name: result.trial[name] for name in ("drill", "seed", "operator", "separation", "truth")}
    return trial | asdict(result.grade) | {"tape": str(result.tape)}
