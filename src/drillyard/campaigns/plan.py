"""Reads and validates campaign files. The whole file is rejected if any of its trials cannot run."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import chdir
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

from drillyard.campaigns.program_files import files_of
from drillyard.campaigns.records import MOST_TRIALS, CampaignPlan, PlannedDrill, PlannedOperator, Terms
from drillyard.campaigns.trial import operator_for, operator_options, options_of, request_of
from drillyard.drills import catalogue
from drillyard.drills.run import request_for
from drillyard.drills.trial import virtual_time
from drillyard.errors import Misuse
from drillyard.html.redaction import redact
from drillyard.inputs.documents import parse_toml, storable
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import TABLES, BadInput, quoted
from drillyard.inputs.quantities import timeout
from drillyard.inputs.records import convert
from drillyard.operators.registry import NAMES, PROGRAM
from drillyard.runtimes.registry import DEFAULT, VIRTUAL, entry_named

MOST_OPERATORS, MOST_LABEL = 20, 200
ATTENDED = ("human", "mcp")
FOR_A_FILE = "use --runtime local", 'set runtime = "local"'
FIX = "see `drillyard campaign run --help`"

Texts = Annotated[tuple[str, ...], Meta(max_length=TABLES)]


class OperatorTable(Struct, frozen=True, forbid_unknown_fields=True):
    run: str
    label: Annotated[str, Meta(min_length=1, max_length=MOST_LABEL)] | None = None
    sandbox: bool = False
    sandbox_paths: Texts = ()
    sandbox_env: Texts = ()
    prometheus: bool = False


class CampaignFile(Struct, frozen=True, forbid_unknown_fields=True):
    operators: Annotated[tuple[str | OperatorTable, ...], Meta(min_length=1, max_length=MOST_OPERATORS)]
    suite: str | None = None
    drills: Annotated[tuple[str, ...], Meta(min_length=1, max_length=TABLES)] | None = None
    trials: Annotated[int, Meta(ge=1, le=MOST_TRIALS)] = 1
    seed: Annotated[int, Meta(ge=0, le=10**15)] = 1
    runtime: str | None = None
    grade: str = "full"
    time_limit: float | str | None = None
    calls: Annotated[int, Meta(ge=1, le=10**15)] | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None


def read(path: Path, notify: Callable[[str], None] = lambda text: None) -> CampaignPlan:
    """Read a campaign file and return its plan. Raises Misuse if the file is invalid.

    Paths in the file are relative to its folder. `notify` receives a message for each drill in the suite that is
    skipped.
    """
    source = f"campaign {path}"
    file = convert(parse_toml(read_text(path), source), CampaignFile, source, FIX)
    try:
        terms = _terms(file, path.parent)
        operators = tuple(_operator(one, path.parent) for one in file.operators)
        _check_unique("label", (one.label for one in operators), "give each operator a unique `label`")
        drills = tuple(_drills(file, terms, path.parent, notify))
        _check_unique("drill", (one.name for one in drills), "list each drill only once")
        plan = CampaignPlan(terms=terms, operators=operators, drills=drills, seed=file.seed, trials=file.trials)
        if plan.size > MOST_TRIALS:
            problem = f"{plan.size:,} trials exceed the limit of {MOST_TRIALS:,}"
            raise BadInput(problem, "split the campaign into several, each with its own `seed` and output folder")
    except Misuse as error:
        raise BadInput(f"{source}: {error.problem}", error.fix.replace(*FOR_A_FILE)) from error
    return plan


def check_here(plan: CampaignPlan, directory: Path, home: Path, output: Path) -> None:
    """Raise Misuse if a server binary or operator cannot run on this machine, or a sandbox would expose `output`."""
    for binary in (plan.terms.pd_binary, plan.terms.tikv_binary):
        if binary and not (Path(binary).is_file() and os.access(binary, os.X_OK)):
            raise Misuse(f"{binary} is not an executable file", "use the path of a pd-server or tikv-server binary")
    for planned in plan.operators:
        if any(output.resolve().is_relative_to((directory / one).resolve()) for one in planned.sandbox_paths):
            problem = (
                f"the sandbox for {quoted(planned.label)} would expose {output}, whose tapes reveal the true causes"
            )
            raise Misuse(problem, "use an --output folder outside `sandbox_paths`")
        try:
            with chdir(directory):
                operator_for(planned, plan.seed, home)
        except Misuse as error:
            raise Misuse(
                f"operator {quoted(planned.label)} (run from {directory}): {error.problem}", error.fix
            ) from error


def _terms(file: CampaignFile, directory: Path) -> Terms:
    pd, tikv = (one and str((directory / one).absolute()) for one in (file.pd_binary, file.tikv_binary))
    terms = Terms(
        runtime=entry_named(file.runtime or (DEFAULT if pd or tikv else VIRTUAL).name).name,
        grade=file.grade,
        time_limit_s=None if file.time_limit is None else timeout(file.time_limit, "time_limit"),
        calls=file.calls,
        pd_binary=pd or None,
        tikv_binary=tikv or None,
    )
    options_of(terms)
    for given in file.operators:
        if entry_named(terms.runtime).is_virtual and isinstance(given, OperatorTable):
            virtual_time.check_sockets("`sandbox`" if given.sandbox else "`prometheus`" if given.prometheus else "")
    return terms


def _operator(given: str | OperatorTable, directory: Path) -> PlannedOperator:
    table = OperatorTable(given) if isinstance(given, str) else given
    if table.run in ATTENDED:
        raise BadInput(
            f"the {table.run} operator is interactive and cannot run in a campaign",
            "use exec:COMMAND, or run single trials with `drillyard drill run`",
        )
    if "\0" in "".join((table.run, *table.sandbox_paths, *table.sandbox_env)):
        raise BadInput(f"the operator {quoted(table.run)} contains a null character", "remove it")
    if table.run not in NAMES and not table.run.startswith(PROGRAM):
        usable = ", ".join(name for name in NAMES if name not in ATTENDED)
        raise BadInput(f"unknown operator {quoted(table.run)}", f"use one of: {usable}")
    planned = PlannedOperator(
        label=table.label or redact(table.run).text[:MOST_LABEL],
        run=table.run,
        sandbox=table.sandbox,
        sandbox_paths=table.sandbox_paths,
        sandbox_env=table.sandbox_env,
        prometheus=table.prometheus,
        files=files_of(table.run, directory),
    )
    operator_options(planned).check(table.run)
    return planned


def _drills(file: CampaignFile, terms: Terms, directory: Path, notify: Callable[[str], None]) -> list[PlannedDrill]:
    if file.suite is None and file.drills is None:
        raise BadInput("neither `suite` nor `drills` is set", 'add suite = "basics"')
    found, in_suite = [], catalogue.names(file.suite)
    for given in file.drills or in_suite:
        name = str(directory / given) if catalogue.is_file(given) else given
        drill = catalogue.load(name, file.seed)
        if file.suite and not catalogue.is_file(given) and given not in in_suite:
            raise BadInput(f"the drill {given} is not in the suite {file.suite}", "remove the `suite` setting")
        try:
            request_for(drill, request_of(terms, "campaign"))
        except Misuse as refused:
            if file.drills:
                raise BadInput(f"the drill {drill.name} cannot run: {refused.problem}", refused.fix) from refused
            notify(f"skipping {name}: {refused.problem}")
            continue
        text = storable(catalogue.text_of(name)) if catalogue.is_file(given) else ""
        suite, hash_, is_combined = catalogue.version_of(name), catalogue.hash_of(name), catalogue.is_combined(name)
        found.append(PlannedDrill(name=drill.name, suite=suite, hash=hash_, text=text, is_combined=is_combined))
    if not found:
        raise BadInput("none of the drills can run on this kind of cluster", "choose another `runtime`")
    return found


def _check_unique(what: str, names: Iterable[str], fix: str) -> None:
    [(name, count)] = Counter(names).most_common(1)
    if count > 1:
        raise BadInput(f"the {what} {quoted(name)} appears {count} times", fix)
