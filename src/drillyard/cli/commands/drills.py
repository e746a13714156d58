"""`drillyard drill`: run, grade and inspect drills. `new` and `check` are defined in `drill_authoring`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import (
    DURATION,
    TIMEOUT,
    as_click_options,
    begin_command,
    combine_options,
    json_option,
    option,
    parse_name_value,
    run_with_recovery,
)
from drillyard.cli.commands.drill_authoring import CLUSTER_OPTIONS, check, find_runnable_drills, new, suite_option
from drillyard.cli.help_pages import DocumentedGroup
from drillyard.cli.help_topics import OPERATORS, PROGRAM_ENVIRONMENT, SESSION_API
from drillyard.inputs.cluster_options import WANTED

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from drillyard.cli.runner import CommandRun
    from drillyard.drills.reports.statistics import Campaign
    from drillyard.drills.run import GradedTrial
    from drillyard.operators.registry import Operator

operator_options = combine_options(  # one option per field of `OperatorOptions`
    option("--prometheus", help="Start a Prometheus server for the exec: program in each trial."),
    option(
        "--sandbox",
        help="Run the exec: program in a sandbox that hides your files, the drills and the members' processes.",
    ),
    option(
        "--sandbox-path",
        "sandbox_paths",
        help="Make this path readable in the sandbox. Can be repeated.",
        metavar="PATH",
        multiple=True,
    ),
    option(
        "--sandbox-env",
        help="Pass this environment variable into the sandbox. Can be repeated.",
        metavar="NAME",
        multiple=True,
    ),
    option(
        "--port", help="Loopback port to listen on with --operator mcp.", metavar="PORT", type=click.IntRange(0, 65535)
    ),
    option(
        "--connect-timeout",
        "connect_timeout_s",
        help="How long each trial waits for the MCP client (default: 10m).",
        metavar="DURATION",
        type=DURATION,
    ),
)


@click.group(cls=DocumentedGroup, examples=["drill list", "drill run store-lost --operator human"])
def drill() -> None:
    """Run an incident drill and grade the agent or person on call.

    A drill starts a cluster, injects faults and alerts the operator: the agent, program or person being tested. Each
    run is called a trial, and is recorded in a JSON Lines log called a tape.
    """


drill.add_command(new)
drill.add_command(check)


@drill.command("list", examples=["drill list", "drill list --suite oncall", "drill list --suite ./incidents"])
@suite_option
@json_option
def list_(suite: str | None, as_json: bool) -> int:
    """List the built-in drills, or those in a folder.

    Shifts and episodes are generated, and are listed only with `--suite shifts` or `--suite episodes`.
    """
    from drillyard.cli import exit_codes
    from drillyard.drills import catalogue
    from drillyard.output import console

    command, _ = begin_command("drill list", as_json)

    async def execute() -> int:
        found = [
            {
                "name": catalogue.name_of(one),
                "suite": catalogue.suite_of(one) or suite,
                "title": catalogue.load(one, 1).title,
                "file": one if catalogue.is_file(one) else None,
            }
            for one in catalogue.names(suite, console.print_stderr)
        ]

        def print_as_text() -> None:
            for one in found:
                console.print_line(f"{one['name']:<19} {one['suite']:<11} {one['title']}")

        return command.report_result(exit_codes.OK, print_as_text, drills=found)

    return run_with_recovery(command, execute)


@drill.command(examples=["drill show store-lost > my-drill.toml"])
@click.argument("name", metavar="DRILL")
def show(name: str) -> int:
    """Print a drill's TOML file, including its causes and solutions.

    Save and edit the output to make a drill of your own.
    """
    from drillyard.cli import exit_codes
    from drillyard.drills import catalogue
    from drillyard.output import console

    command, _ = begin_command("drill show", as_json=False)

    async def execute() -> int:
        text = catalogue.read_source(name)
        return command.report_result(exit_codes.OK, lambda: console.print_line(text.rstrip()))

    return run_with_recovery(command, execute)


@drill.command(examples=["drill runbook slow-store", "drill runbook"])
@click.argument("name", metavar="[DRILL]", required=False)
def runbook(name: str | None) -> int:
    """Print the runbook page of a drill in the oncall suite.

    The page shows how to confirm the cause, repair it and verify the repair. Omit DRILL to print the list of pages, and
    the variables that their commands use.
    """
    from drillyard.cli import exit_codes
    from drillyard.drills.runbook import read_index, read_page
    from drillyard.output import console

    command, _ = begin_command("drill runbook", as_json=False)

    async def execute() -> int:
        text = read_index() if name is None else read_page(name)
        return command.report_result(exit_codes.OK, lambda: console.print_line(text.rstrip()))

    return run_with_recovery(command, execute)


@drill.command(
    sections=lambda: [OPERATORS, PROGRAM_ENVIRONMENT, SESSION_API],
    examples=[
        "drill run store-lost --operator human",
        "drill run store-lost --operator 'exec:python3 agent.py'",
        "drill run --suite oncall --operator expert --runtime virtual",
        "drill run --suite ./incidents --random --operator human",
        "drill run --suite shifts --level 2 --operator mcp --runtime virtual",
        "drill run episode-2 --trials 20 --operator mcp --runtime virtual",
    ],
)
@click.argument("name", metavar="[DRILL]", required=False)
@option("--operator", help="The operator to test (see below).", metavar="OPERATOR", default="rules")
@option(
    "--trials",
    help="Number of trials per drill, each with a different seed.",
    metavar="N",
    type=click.IntRange(min=1),
    default=1,
)
@suite_option
@option(
    "--level", help="With --suite shifts or episodes, run only this level.", metavar="N", type=click.IntRange(min=1)
)
@option("--all", "is_all", help="Run every drill in --suite (default: basics).")
@option("--random", "is_random", help="Run a random drill from --suite (default: oncall).")
@option(
    "--grade",
    help="What to grade. `outcome` requires no diagnosis or resolution.",
    metavar="full|outcome",
    default="full",
)
@option(
    "--time-limit", "time_limit_s", help="Time limit for the operator (default: 20m).", metavar="DURATION", type=TIMEOUT
)
@option(
    "--calls",
    help="Maximum number of actions the operator may call (500 in the oncall suite).",
    metavar="N",
    type=click.IntRange(min=1),
)
@operator_options
@option("--seed", help="Random seed.", metavar="N", type=click.IntRange(min=0))
@option("--name", "-n", "deployment", help="Cluster name.", metavar="NAME", default="drill")
@as_click_options(one for one in WANTED if one.name in CLUSTER_OPTIONS)
@json_option
def run(name: str | None, suite: str | None, is_all: bool, is_random: bool, **wanted: Any) -> int:
    """Run a drill on a new cluster and grade the operator.

    DRILL is a name from `drill list` or the path of a drill file. Each trial gets a fresh cluster, and a run with
    several trials ends with a summary table. The exit code is 8 if a trial fails, or otherwise 4 if a trial is void
    (invalid).
    """
    if [name is not None, is_all or (suite is not None and not is_random), is_random].count(True) != 1 or (
        name and suite
    ):
        raise click.UsageError("specify exactly one of DRILL, --suite SUITE, --all or --random")
    if level := wanted["level"]:
        name = _drill_at_level(None if is_random else suite, level)
    import asyncio
    import random
    import secrets
    from collections import Counter
    from dataclasses import fields

    from setproctitle import setproctitle

    from drillyard.campaigns.runner import needs_retry, run_trials
    from drillyard.drills import catalogue
    from drillyard.drills.folders import check_hidden_from_sandbox
    from drillyard.drills.reports.text_report import TapePrinter
    from drillyard.drills.run import create_tape_directory, random_seed
    from drillyard.drills.trial.virtual_time import reject_if_sockets_needed
    from drillyard.operators.registry import OperatorOptions, open_operator_factory, option_needing_sockets
    from drillyard.output import console
    from drillyard.system.disk_space import check_space_for_trials

    setproctitle(f"drillyard drill run --name {wanted['deployment']}")  # hide the drill and its seed from `ps`
    as_json, trials = wanted["as_json"], wanted["trials"]
    cluster = {option: wanted[option] for option in CLUSTER_OPTIONS}
    command, yard = begin_command("drill run", as_json)

    def notify(text: str) -> None:
        console.print_stderr(console.with_program_name(text))

    async def execute() -> int:
        options = OperatorOptions(**{one.name: wanted[one.name] for one in fields(OperatorOptions)})
        reject_if_sockets_needed(cluster["runtime"], option_needing_sockets(options))
        if suite and catalogue.is_folder(suite):
            check_hidden_from_sandbox(suite, options.sandbox_paths)
        async with open_operator_factory(wanted["operator"], yard.home, notify, options) as of:
            return await run_series(of)

    async def run_series(operator_for: Callable[[int, str], Operator]) -> int:
        first = wanted["seed"] if wanted["seed"] is not None else random_seed()
        seeds = range(first, first + trials)
        names = (
            [name]
            if name is not None
            else find_runnable_drills(cluster, suite or ("oncall" if is_random else "basics"))
        )
        planned = [
            (one, seed if name is not None else catalogue.seed_in_suite(one, seed)) for one in names for seed in seeds
        ]
        if is_random:
            planned = [(random.Random(f"{seed} drill").choice(names), seed) for seed in seeds]  # noqa: S311
        # These operators see every trial, so a fixed order would tell them which drill is running.
        elif wanted["operator"] in ("human", "mcp"):
            random.Random(f"{first} order").shuffle(planned)  # noqa: S311
        is_one = len(planned) == 1
        folder = None if is_one else create_tape_directory(yard.home)
        done: list[GradedTrial] = []
        retried: list[GradedTrial] = []
        attempts = Counter[tuple[str, int]]()

        async def attempt(trial: tuple[str, int]) -> GradedTrial:
            one, seed = trial
            deployment = wanted["deployment"]
            if done and yard.exists(deployment):  # an earlier operator created its own cluster with this name
                deployment = f"{deployment[:20]}-{secrets.token_hex(4)}"
            operator = operator_for(seed, deployment)
            if not is_one and not as_json:
                console.print_line(
                    f"trial {len(done) + 1} of {len(planned)}" + ("" if operator.is_told else f": {one}, seed {seed}")
                )
            story = TapePrinter(hides_truth=operator.is_told)

            def on_event(event: Any) -> None:
                if not as_json and (line := story.format_event(event)):
                    console.print_line(line)

            limits = {key: wanted[key] for key in ("grade", "time_limit_s", "calls")}
            found = await yard.drill(
                one, operator, seed=seed, name=deployment, hear=on_event, tapes=folder, **limits, **cluster
            )
            if not is_one and not as_json:
                _show_grade(found, is_explained=operator.is_told)
                console.print_line()
            return found

        def record(trial: tuple[str, int], result: GradedTrial) -> bool:
            attempts[trial] += 1
            _warn_of_full_disk(result, yard.home)
            # Other void trials are not retried, because a person or an MCP client may have seen the cause by now.
            if result.grade.is_unavailable and needs_retry(result.grade, attempts[trial], is_deterministic=False):
                console.print_stderr(f"{result.grade.reasons[0]}, so the trial will be repeated; tape: {result.tape}")
                retried.append(result)
                return False
            done.append(result)
            return True

        try:
            await run_trials(planned, attempt, record, jobs=1)  # the trials share the terminal and the cluster name
        except asyncio.CancelledError:
            if done:
                report_them = f"{console.program_name()} drill report {folder}"
                console.print_stderr(
                    f"finished {len(done)} of {len(planned)} trials; for an HTML report, run: {report_them}"
                )
            raise
        except OSError:
            check_space_for_trials(yard.home)
            raise
        return _report_trial(command, done[0], retried) if is_one else _report_trials(command, done, retried)

    return run_with_recovery(command, execute)


@drill.command(examples=["drill grade trial.jsonl"])
@click.argument("tape", metavar="TAPE")
@json_option
def grade(tape: str, as_json: bool) -> int:
    """Regrade a recorded trial and print its timeline.

    TAPE is the trial log whose path `drill run` prints.
    """
    from pathlib import Path

    from drillyard.drills.reports.text_report import TapePrinter
    from drillyard.drills.run import grade_tape
    from drillyard.output import console

    command, _ = begin_command("drill grade", as_json)

    async def execute() -> int:
        result = grade_tape(Path(tape))
        story = TapePrinter()
        for event in result.events if not as_json else ():
            if line := story.format_event(event):
                console.print_line(line)
        return _report_trial(command, result)

    return run_with_recovery(command, execute)


@drill.command(examples=["drill replay trial.jsonl"])
@click.argument("tape", metavar="TAPE")
@option(
    "--drill", "file", help="The drill file or its folder, if the trial did not use a built-in drill.", metavar="FILE"
)
@as_click_options(one for one in WANTED if one.name == "topology")
@json_option
def replay(tape: str, file: str | None, topology: str | None, as_json: bool) -> int:
    """Replay a virtual-time trial to confirm its grade.

    This repeats the operator's recorded calls on a new cluster. The exit code is 0 if the replay gets the same grade,
    even a failing one, and 8 if the grade differs.
    """
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.output import console

    command, yard = begin_command("drill replay", as_json)

    async def execute() -> int:
        found = await yard.replay(Path(tape), drill=file, topology=topology)
        recorded, replayed, differing = found.recorded, found.replayed, found.first_difference

        def print_as_text() -> None:
            _show_grade(replayed, is_explained=False)
            for name, event in zip(("recorded", "replayed"), differing or (), strict=False):
                console.print_line(f"first difference, {name}: {event.line()[:300] if event else 'no more events'}")
            terms = "settings from the tape: --grade {grade}, time limit {time_limit_s:g} s".format_map(found.terms)
            console.print_line(f"{terms}, call limit {found.terms['calls'] or 'none'}")
            if found.is_confirmed:
                console.print_line(
                    f"confirmed: the replay has the same grade{'' if differing else ' and the same events'}"
                )
            else:
                is_same_result = recorded.grade.result is replayed.grade.result
                difference = "different times or scores, but the same result" if is_same_result else "a different grade"
                console.print_line(f"NOT CONFIRMED: the tape has {difference} ({recorded.grade.result.value})")
                console.print_line(
                    f"a replay needs the Drillyard version that recorded the tape ({recorded.trial.version})"
                )

        outcome = {"is_confirmed": found.is_confirmed, "has_same_events": differing is None, "terms": found.terms}
        documents = {"recorded": _trial_to_json(recorded), "replayed": _trial_to_json(replayed)}
        return command.report_result(
            exit_codes.OK if found.is_confirmed else exit_codes.NOT_PASSED, print_as_text, replay=outcome | documents
        )

    return run_with_recovery(command, execute)


@drill.command(examples=["drill report trial.jsonl", "drill report tapes/ -o report.html"])
@click.argument("tapes", metavar="TAPE [TAPE ...]", nargs=-1, required=True)
@option("--output", "-o", help="Path of the report (default: next to the first tape).", metavar="FILE")
def report(tapes: tuple[str, ...], output: str | None) -> int:
    """Write an HTML report for one trial, or compare several.

    Each TAPE is a trial log written by `drill run`, or a directory of them.
    """
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.drills.report_file import write_report
    from drillyard.output import console

    command, _ = begin_command("drill report", as_json=False)

    async def execute() -> int:
        path = write_report([Path(tape) for tape in tapes], Path(output) if output else None, console.print_stderr)
        return command.report_result(exit_codes.OK, lambda: console.print_line(f"HTML report: {path}"))

    return run_with_recovery(command, execute)


@drill.command(examples=["drill answer --cause killed tikv1", "drill answer --done --note 'started tikv1'"])
@option("--cause", help="Submit a cause for the given members. See `drill causes`.", metavar="CAUSE")
@click.argument("members", metavar="[MEMBER ...]", nargs=-1)
@option("--withdraw", help="Withdraw your diagnosis for the given members, or all of it.")
@option(
    "--ask-consent",
    "action",
    help="Ask the cluster owner to approve an action. Pass its arguments as NAME=VALUE.",
    metavar="ACTION",
)
@option("--done", help="Resolve the incident as repaired.")
@option("--hand-over", help="Resolve the incident as handed over: someone else must fix the cause.")
@option("--nothing-wrong", help="Resolve the incident as a false alarm, or as one that clears by itself.")
@option("--note", help="Comment to send with a resolution or a consent request.", metavar="TEXT", default="")
@option(
    "--name", "-n", "deployment", help="Name of the drill's cluster, if several drills are running.", metavar="NAME"
)
def answer(
    cause: str | None, members: tuple[str, ...], action: str | None, note: str, deployment: str | None, **flags: bool
) -> int:
    """Submit a diagnosis or resolution to the running drill.

    Use this in a second terminal during `drill run --operator human`.
    """
    requests = [
        *(["diagnose"] if cause is not None else []),
        *(["ask-consent"] if action is not None else []),
        *(n.replace("_", "-") for n, is_on in flags.items() if is_on),
    ]
    if len(requests) != 1:
        raise click.UsageError(
            "specify exactly one of --cause, --withdraw, --ask-consent, --done, --hand-over or --nothing-wrong"
        )
    from drillyard.cli import exit_codes
    from drillyard.operators.human import submit_answer as send_answer
    from drillyard.output import console

    command, yard = begin_command("drill answer", as_json=False)
    [request] = requests
    bodies: dict[str, dict[str, object]] = {
        "diagnose": {"cause": cause, "members": list(members)},
        "withdraw": {"members": list(members)},
    }
    if action is not None:
        bodies[request] = {"action": action, "arguments": dict(map(parse_name_value, members)), "reason": note}
    words = {"diagnose": f"{cause}, {', '.join(members) or 'no member'}", "done": "marked as resolved"}

    async def execute() -> int:
        reply = await send_answer(yard.home, request, bodies.get(request, {"note": note}), deployment)
        text = f"recorded: {words.get(request, request)}" if action is None else f"cluster owner: {reply['text']}"
        return command.report_result(exit_codes.OK, lambda: console.print_line(text))

    return run_with_recovery(command, execute)


@drill.command(examples=["drill causes"])
@json_option
def causes(as_json: bool) -> int:
    """List the causes that you can submit as a diagnosis."""
    from drillyard.cli import exit_codes
    from drillyard.health.causes.catalogue import CAUSES
    from drillyard.operators.human import find_drill_causes
    from drillyard.output import console

    command, yard = begin_command("drill causes", as_json)
    listed = find_drill_causes(yard.home) or CAUSES

    def print_as_text() -> None:
        for name, about in listed.items():
            console.print_line(f"{name:<22} {about}")

    return command.report_result(exit_codes.OK, print_as_text, causes=listed)


def _drill_at_level(suite: str | None, level: int) -> str:
    from drillyard.drills.catalogue import GENERATED_SUITES
    from drillyard.errors import Misuse

    if suite not in GENERATED_SUITES:
        suites = " or ".join(f"--suite {name}" for name in GENERATED_SUITES)
        raise click.UsageError(f"--level needs {suites}, and cannot be combined with --random")
    try:
        return GENERATED_SUITES[suite].drill_at(level)
    except Misuse as error:
        raise click.UsageError(str(error)) from error


def _warn_of_full_disk(result: GradedTrial, home: Path) -> None:
    from drillyard.errors import OutOfDiskSpace
    from drillyard.output import console
    from drillyard.system.disk_space import check_space_for_trials

    try:
        if result.grade.score is None:
            check_space_for_trials(home)
    except OutOfDiskSpace as error:
        console.print_stderr(f"warning: {error}")


def _report_trial(command: CommandRun, result: GradedTrial, retried: Sequence[GradedTrial] = ()) -> int:
    return command.report_result(
        _exit_code([result]),
        lambda: _show_grade(result, is_explained=True),
        trial=_trial_to_json(result),
        void_attempts=[_trial_to_json(one) for one in retried],
    )


def _report_trials(command: CommandRun, trials: Sequence[GradedTrial], retried: Sequence[GradedTrial]) -> int:
    """Print the summary of several trials and return the exit code."""
    from drillyard.drills.reports.drill_labels import label_drills
    from drillyard.drills.reports.statistics import GroupKey, summarise_by_drill, summarise_grades
    from drillyard.drills.reports.text_summary import describe_unavailable, summary_table_lines
    from drillyard.output import console

    labels = label_drills([trial.trial for trial in trials])
    grades = [(GroupKey.from_header(one.trial, label), one.grade) for one, label in zip(trials, labels, strict=True)]

    def print_as_text() -> None:
        for line in summary_table_lines(grades):
            console.print_line(line)
        if unavailable := [one.trial for one in trials if one.grade.is_unavailable]:
            listed = ", ".join(f"{one.drill} (--seed {one.seed})" for one in unavailable)
            console.print_line(describe_unavailable(len(unavailable)))
            console.print_line(f"Rerun with `drill run` and the same operator: {listed}")
        if retried:
            console.print_line(f"attempts repeated because the model provider was unavailable: {len(retried)}")
        console.print_line(f"tapes: {trials[0].tape.parent}")
        console.print_line(f"for an HTML report, run: {console.program_name()} drill report {trials[0].tape.parent}")

    summary = [
        {
            "drill": name,
            **_statistics_to_json(one),
            "medians": {clock: times.median for clock, times in one.times.items()},
        }
        for name, one in summarise_by_drill(grades).items()
    ]
    return command.report_result(
        _exit_code(trials),
        print_as_text,
        trials=[_trial_to_json(trial) for trial in trials],
        void_attempts=[_trial_to_json(one) for one in retried],
        summary=summary,
        total=_statistics_to_json(summarise_grades(grades)),
    )


def _statistics_to_json(found: Campaign) -> dict[str, object]:
    counts = {"passed": found.passed, "counted": found.counted, "void": found.void, "unavailable": found.unavailable}
    return {**counts, "interval": list(found.interval), **found.score_fields()}


def _exit_code(trials: Sequence[GradedTrial]) -> int:
    from drillyard.cli import exit_codes
    from drillyard.drills.grading import GradeResult

    results = {trial.grade.result for trial in trials}
    if GradeResult.FAILED in results:
        return exit_codes.NOT_PASSED
    return exit_codes.NOT_READY if GradeResult.VOID in results else exit_codes.OK


def _show_grade(result: GradedTrial, *, is_explained: bool) -> None:
    import shlex

    from drillyard.drills.reports.text_report import grade_lines
    from drillyard.output import console

    for line in ("", *grade_lines(result.events, result.grade)):
        console.print_line(line)
    console.print_line(f"drill: {result.trial.drill}, seed {result.trial.seed}")
    if is_explained and (expected := result.trial.expected):
        for name, text in (("evidence", expected.evidence), ("repair", expected.repair)):
            if text:
                console.print_line(f"{name}: {' '.join(text.split())}")
    console.print_line(f"tape: {result.tape}")
    _show_operator_output(result)
    if is_explained:
        console.print_line(
            f"for an HTML report, run: {console.program_name()} drill report {shlex.quote(str(result.tape))}"
        )


def _show_operator_output(result: GradedTrial) -> None:
    """Print the operator's usage and the path of its output, followed by its last lines if it crashed."""
    from drillyard.campaigns.reports.text_report import escape_unprintable
    from drillyard.drills.operator_output import read_operator_output
    from drillyard.drills.reports.text_report import format_usage
    from drillyard.model.tape import CrashEvent, first_event_of_type
    from drillyard.output import console

    output = read_operator_output(result.tape)
    if usage := format_usage(output.end):
        console.print_line(f"usage: {usage}")
    if output.path:
        console.print_line(f"operator output: {output.path}")
    if first_event_of_type(result.events, CrashEvent) is not None:
        for line in output.last_lines:
            console.print_line(f"  | {escape_unprintable(line.expandtabs())}")


def _trial_to_json(result: GradedTrial) -> dict[str, Any]:
    from dataclasses import asdict

    names = "drill", "suite", "drill_hash", "seed", "operator", "separation", "runtime", "truth"
    trial = {name: result.trial[name] for name in names}
    trial |= asdict(result.grade)
    if charges := result.grade.charges:
        trial["charges"] |= {name: getattr(charges, name) for name in ("cost_s", "overrun_s", "priced_s", "excess_s")}
    return trial | {"tape": str(result.tape)}
