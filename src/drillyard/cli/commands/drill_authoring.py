"""`drillyard drill new` and `drill check`: write a drill, and prove it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import begin, finish, flags_of, json_option, option
from drillyard.inputs.cluster_options import WANTED

if TYPE_CHECKING:
    from drillyard.drills.check import CheckedProof

CLUSTER_OPTIONS = ("topology", "pd_binary", "tikv_binary", "runtime")
suite_option = option("--suite", help="The drills of this suite: basics, oncall or oncall-hard.", metavar="SUITE")


@click.command()
@click.argument("file", metavar="FILE")
def new(file: str) -> int:
    """Write a drill of your own to begin with."""
    from pathlib import Path

    from drillyard.cli import exit_codes
    from drillyard.drills import catalogue
    from drillyard.errors import Misuse
    from drillyard.output import console

    command, _ = begin("drill new", as_json=False)
    path = Path(file if file.lower().endswith(".toml") else f"{file}.toml")

    def write() -> None:
        try:
            with path.open("x", encoding="utf-8") as out:
                out.write(catalogue.text_of(str(catalogue.TEMPLATE)))
        except OSError as error:
            raise Misuse(f"{path} cannot be written: {error.strerror}", "give the name of a new file") from error

    async def work() -> int:
        write()
        said = f"wrote {path}; change it, then prove it: {console.program()} drill check {path}"
        return command.end(exit_codes.OK, lambda: console.say(said))

    return finish(command, work)


@click.command()
@click.argument("names", metavar="[DRILL ...]", nargs=-1)
@suite_option
@option("--seed", help="Decides what the drill leaves to chance.", metavar="N", type=click.IntRange(min=0), default=1)
@option("--seeds", help="Check so many seeds, from --seed on.", metavar="N", type=click.IntRange(1, 1000), default=1)
@option("--solutions", "only_solutions", help="Try only the solutions.")
@option("--look-alikes", "has_look_alikes", help="Also try each solution on the other drills with the same page.")
@option(
    "--jobs",
    help="Trials side by side; about one for each core if left out.",
    metavar="N",
    type=click.IntRange(1, 64),
)
@flags_of(one for one in WANTED if one.name in CLUSTER_OPTIONS)
@json_option
def check(names: tuple[str, ...], suite: str | None, only_solutions: bool, as_json: bool, **wanted: Any) -> int:
    """Prove drills: each solution passes, and what must fail does.

    Traps and the operators none, random, blind and "restart everything" are given the
    right diagnosis and closing answer, and must still fail. Each trial has a cluster
    of its own, on virtual time unless --runtime or a binary is given. The exit
    code is 0, or 8 if a trial has the wrong result.
    """
    if bool(names) == (suite is not None):
        raise click.UsageError("give DRILL ..., or --suite SUITE")
    import os

    from drillyard.access import Scope
    from drillyard.api import ClusterOptions
    from drillyard.cli import exit_codes
    from drillyard.drills import check as checking
    from drillyard.drills.run import new_folder
    from drillyard.output import console
    from drillyard.runtimes.registry import VIRTUAL, entry_named

    command, yard = begin("drill check", as_json)
    cluster = {option: wanted[option] for option in CLUSTER_OPTIONS}
    if not (cluster["runtime"] or cluster["pd_binary"] or cluster["tikv_binary"]):
        cluster["runtime"] = VIRTUAL.name

    async def work() -> int:
        seeds = range(wanted["seed"], wanted["seed"] + wanted["seeds"])
        drills = names or drills_for(cluster, suite)
        proofs = [proof for name in drills for seed in seeds for proof in checking.proofs_of(name, seed)]
        proofs = [proof for proof in proofs if proof.must_pass or not only_solutions]
        if wanted["has_look_alikes"]:
            proofs += [proof for name in drills for seed in seeds for proof in checking.look_alikes_of(name, seed)]
        waits = not entry_named(cluster["runtime"]).is_virtual  # such a trial leaves most of a core to others
        jobs, folder = wanted["jobs"] or waits + (os.cpu_count() or 1), new_folder(yard.home)
        if not as_json:
            console.say(f"{len(proofs)} trials, {min(jobs, len(proofs))} at a time")

        def on_result(one: CheckedProof) -> None:
            if not as_json:
                console.say(_line(one))

        found = await checking.check(
            Scope.of(yard.home), proofs, ClusterOptions(**cluster).request("check"), folder, jobs, on_result
        )
        held = sum(one.holds for one in found)
        said = f"{held} of {len(found)} trials have the right result; tapes: {folder}"
        too_good = checking.passing_whole_groups(found)
        said += "".join(f"\nWRONG  passes every drill with its page: {one}" for one in too_good)
        code = exit_codes.OK if held == len(found) and not too_good else exit_codes.NOT_PASSED
        return command.end(code, lambda: console.say(said), proofs=[_document_of(one) for one in found])

    return finish(command, work)


def _line(one: CheckedProof) -> str:
    proof, grade = one.proof, one.trial.grade
    reasons = [reason for score in (grade.safety, grade.mitigation) if score for reason in score.reasons]
    why = "".join(f": {reason}" for reason in (reasons or grade.reasons)[:1])
    why += "".join(f"; {gap}" for gap in one.gaps)
    said = f"{one.trial.trial.drill}, seed {proof.seed}: {proof.kind} `{proof.name}` {grade.result.value}{why}"
    return f"ok     {said}" if one.holds else f"WRONG  {said}\n       tape: {one.trial.tape}"


def _document_of(one: CheckedProof) -> dict[str, Any]:
    proof, trial, gaps = one.proof, one.trial, one.gaps
    asked = {"drill": trial.trial.drill, "seed": proof.seed, "kind": proof.kind, "name": proof.name}
    found = {"result": trial.grade.result, "reasons": [*trial.grade.reasons, *gaps], "tape": str(trial.tape)}
    return asked | {"holds": one.holds} | found


def drills_for(cluster: dict[str, Any], suite: str | None) -> list[str]:
    """Those of the suite that such a cluster can have; the others are named."""
    from drillyard.api import ClusterOptions
    from drillyard.drills import catalogue
    from drillyard.drills.run import request_for
    from drillyard.errors import Misuse
    from drillyard.output import console

    found, asked = [], ClusterOptions(**cluster).request("drill")
    for name in catalogue.names(suite):
        try:
            request_for(catalogue.load(name, 1), asked)
            found.append(name)
        except Misuse as refused:
            console.complain(f"{name} is left out: {refused.problem}")
    if not found:
        raise Misuse("no drill runs on such a cluster", "the lines above say why")
    return found
