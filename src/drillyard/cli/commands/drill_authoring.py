"""`drillyard drill new` and `drill check`: create and validate drill files."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import as_click_options, begin_command, json_option, option, run_with_recovery
from drillyard.cli.help_pages import DocumentedCommand
from drillyard.cli.help_topics import describe_drill_file
from drillyard.inputs.cluster_options import WANTED
from drillyard.model.plurals import format_count

if TYPE_CHECKING:
    from drillyard.drills.check import AllowanceCheck, DrillCheckResult

CLUSTER_OPTIONS = ("topology", "pd_binary", "tikv_binary", "runtime", "version")
suite_option = option(
    "--suite",
    help="Select the drills in this suite: basics, oncall, oncall-hard, shifts, episodes or a folder of drill files.",
    metavar="SUITE",
)


@click.command(cls=DocumentedCommand, sections=describe_drill_file, examples=["drill new my-drill.toml"])
@click.argument("file", metavar="FILE")
def new(file: str) -> int:
    """Create a drill file from a template.

    The template is a complete, commented drill. Edit it, then validate it with `drill check`. For more examples,
    print a built-in drill with `drill show`.
    """
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.drills import catalogue
    from drillyard.errors import Misuse
    from drillyard.output import console

    command, _ = begin_command("drill new", as_json=False)
    path = Path(file if file.lower().endswith(".toml") else f"{file}.toml")

    def write() -> None:
        try:
            with path.open("x", encoding="utf-8") as out:
                out.write(catalogue.read_source(str(catalogue.TEMPLATE)))
        except OSError as error:
            raise Misuse(
                f"{path} cannot be written: {error.strerror}", "choose a writable path that does not exist yet"
            ) from error

    async def execute() -> int:
        write()
        said = f"wrote {path}; edit it, then validate it with: {console.program_name()} drill check {path}"
        return command.report_result(exit_codes.OK, lambda: console.print_line(said))

    return run_with_recovery(command, execute)


@click.command(
    cls=DocumentedCommand,
    examples=[
        "drill check my-drill.toml --seeds 3",
        "drill check my-drill.toml --only 'start the store'",
        "drill check --suite oncall --solutions",
        "drill check --suite ./incidents --look-alikes",
    ],
)
@click.argument("names", metavar="[DRILL ...]", nargs=-1)
@suite_option
@option("--seed", help="Random seed.", metavar="N", type=click.IntRange(min=0), default=1)
@option(
    "--seeds",
    help="Number of consecutive seeds to check, starting at --seed.",
    metavar="N",
    type=click.IntRange(1, 1000),
    default=1,
)
@option("--solutions", "only_solutions", help="Run only the solutions. Short for --kind solution.")
@option(
    "--kind",
    "kinds",
    help="Run only this kind of trial: solution, trap or baseline. Can be repeated.",
    metavar="KIND",
    type=click.Choice(["solution", "trap", "baseline"]),
    multiple=True,
)
@option(
    "--only",
    help="Run only the solution, trap or baseline with this name. Can be repeated.",
    metavar="NAME",
    multiple=True,
)
@option(
    "--look-alikes",
    "has_look_alikes",
    help="Also try each solution on the suite's other drills that have the same alert.",
)
@option(
    "--jobs",
    help="Number of parallel trials (default: about one per core).",
    metavar="N",
    type=click.IntRange(1, 64),
)
@as_click_options(one for one in WANTED if one.name in CLUSTER_OPTIONS)
@json_option
def check(names: tuple[str, ...], suite: str | None, only_solutions: bool, as_json: bool, **wanted: Any) -> int:
    """Check that a drill's solutions pass and wrong repairs fail.

    The check also runs the drill's traps (plausible but wrong repairs) and four naive operators: `none`, `random`,
    `blind` and `restart everything`. Each of these must fail, even though it submits the correct answers.

    Each trial gets its own cluster, which runs on virtual (simulated) time unless you pass --runtime, --version or
    a server binary. On virtual time, the drill's allowance must cover the cost of every solution, and be at most twice
    the first solution's cost plus 2 s. The exit code is 8 if a trial has an unexpected result or an allowance does not
    fit.
    """
    if bool(names) == (suite is not None):
        raise click.UsageError("specify either drill names or --suite SUITE")
    from drillyard.access import OperationContext
    from drillyard.api import ClusterOptions
    from drillyard.campaigns import drill_check
    from drillyard.campaigns.executors import available_cores
    from drillyard.cli import exit_codes
    from drillyard.drills import catalogue
    from drillyard.drills import check as checking
    from drillyard.drills.run import create_tape_directory
    from drillyard.output import console
    from drillyard.runtimes.registry import VIRTUAL, entry_named

    command, yard = begin_command("drill check", as_json)
    cluster = {option: wanted[option] for option in CLUSTER_OPTIONS}
    if not (cluster["runtime"] or cluster["pd_binary"] or cluster["tikv_binary"]) and cluster["version"] is None:
        cluster["runtime"] = VIRTUAL.name

    async def execute() -> int:
        seeds = range(wanted["seed"], wanted["seed"] + wanted["seeds"])
        drills = names or find_runnable_drills(cluster, suite)
        asked = ClusterOptions(**cluster).request("check")
        proofs = [proof for name in drills for seed in seeds for proof in checking.build_check_cases(name, seed, asked)]
        if kinds := wanted["kinds"] + ("solution",) * only_solutions:
            proofs = [proof for proof in proofs if proof.kind in kinds]
        if wanted["has_look_alikes"]:
            groups = catalogue.group_by_alert(suite) if suite else None
            proofs += [
                proof
                for name in drills
                for seed in seeds
                for proof in checking.build_look_alike_cases(name, seed, asked, groups)
            ]
        proofs = checking.select_cases(proofs, wanted["only"])
        labels = checking.label_checked_drills([*drills, *(proof.drill for proof in proofs)])
        # Real-time trials are mostly idle, so one more of them can run in parallel.
        waits = not entry_named(cluster["runtime"]).is_virtual
        jobs, folder = wanted["jobs"] or waits + available_cores(), create_tape_directory(yard.home)
        if not as_json:
            parallelism = f", {min(jobs, len(proofs))} at a time" if len(proofs) > 1 else ""
            console.print_line(format_count(len(proofs), "trial") + parallelism)

        def on_result(one: DrillCheckResult) -> None:
            if not as_json:
                console.print_line(_format_check_result(one, labels[one.proof.drill]))

        found = await drill_check.check(
            OperationContext.for_home(yard.home),
            proofs,
            asked,
            folder,
            jobs,
            on_result,
        )
        held = sum(result.is_as_expected for result in found)
        allowances = [] if waits else checking.check_allowances(found)  # real-time costs depend on the machine
        said = "".join(f"{_format_allowance(one, labels[one.source])}\n" for one in allowances)
        said += f"Trials with the expected result: {held} of {len(found)}; tapes: {folder}"
        too_good = checking.find_universal_solutions(found)
        said += "".join(f"\nWRONG  this solution passes every drill with the same alert: {one}" for one in too_good)
        is_valid = held == len(found) and not too_good and all(one.holds for one in allowances)
        code = exit_codes.OK if is_valid else exit_codes.NOT_PASSED
        return command.report_result(
            code,
            lambda: console.print_line(said),
            proofs=[_check_result_to_json(one) for one in found],
            allowances=[_allowance_to_json(one) for one in allowances],
        )

    return run_with_recovery(command, execute)


def _format_check_result(one: DrillCheckResult, label: str = "") -> str:
    proof, grade = one.proof, one.trial.grade
    reasons = [reason for score in (grade.safety, grade.mitigation) if score for reason in score.reasons]
    why = "".join(f": {reason}" for reason in (reasons or grade.reasons)[:1])
    if proof.must_pass and grade.score and grade.charges:
        priced = f", charges {grade.charges.priced_s:.2f} s" if grade.charges.priced_s else ""
        why += f", cost {grade.charges.cost_s:.2f} s{priced}, score {grade.score:.3f}"
    why += "".join(f"; {gap}" for gap in one.coverage_gaps)
    said = f"{label or one.trial.trial.drill}, seed {proof.seed}: {proof.kind} `{proof.name}` {grade.result.value}{why}"
    return f"ok     {said}" if one.is_as_expected else f"WRONG  {said}\n       tape: {one.trial.tape}"


def _format_allowance(one: AllowanceCheck, label: str = "") -> str:
    drill = (label or one.drill) + ("" if one.seed is None else f", seed {one.seed}")
    limits = f"at least {one.min_s:g} s" + (f", at most {one.max_s:g} s" if math.isfinite(one.max_s) else "")
    if one.suggested_s is None:
        fix = "no value fits, so bring the solutions' costs closer together or list a slower solution first"
    elif one.seed is not None:
        fix = f"set this pair's entry in hard.allowances_s to {one.suggested_s:g}"
    else:
        fix = f"set allowance_s = {one.suggested_s:g}"
    if one.allowance_s is None:
        return f"note   {drill}: no allowance, so every cost lowers the score; {fix}"
    subject = f"{drill}: the allowance of {one.allowance_s:g} s"
    if one.holds:
        return f"ok     {subject} fits ({limits})"
    return f"WRONG  {subject} is too {'low' if one.allowance_s < one.min_s else 'high'} ({limits}); {fix}"


def _allowance_to_json(one: AllowanceCheck) -> dict[str, Any]:
    limits = {
        "min_s": one.min_s,
        "max_s": one.max_s if math.isfinite(one.max_s) else None,
        "suggested_s": one.suggested_s,
    }
    drill = {"drill": one.drill, "file": _file_of(one.source), "seed": one.seed}
    return drill | {"allowance_s": one.allowance_s, "holds": one.holds} | limits


def _file_of(drill: str) -> str | None:
    from drillyard.drills import catalogue

    return drill if catalogue.is_file(drill) else None


def _check_result_to_json(one: DrillCheckResult) -> dict[str, Any]:
    proof, trial, gaps = one.proof, one.trial, one.coverage_gaps
    asked = {"drill": trial.trial.drill, "seed": proof.seed, "kind": proof.kind, "name": proof.name}
    found = {"result": trial.grade.result, "reasons": [*trial.grade.reasons, *gaps], "tape": str(trial.tape)}
    scored = {"score": trial.grade.score, "cost_s": trial.grade.charges and trial.grade.charges.cost_s}
    return asked | {"file": _file_of(proof.drill), "holds": one.is_as_expected} | found | scored


def find_runnable_drills(cluster: dict[str, Any], suite: str | None) -> list[str]:
    """Return the drills in the suite that can run with these cluster options, and report the skipped ones."""
    from drillyard.api import ClusterOptions
    from drillyard.drills import catalogue
    from drillyard.drills.run import build_cluster_request, load_for_cluster
    from drillyard.errors import Misuse
    from drillyard.output import console

    found, asked = [], ClusterOptions(**cluster).request("drill")
    for name in catalogue.names(suite, console.print_stderr):
        try:
            build_cluster_request(load_for_cluster(name, 1, asked), asked)
            found.append(name)
        except Misuse as refused:
            console.print_stderr(f"skipping {name}: {refused.problem}")
    if not found:
        raise Misuse("none of the drills can run with these cluster options", "see the reasons above")
    return found
