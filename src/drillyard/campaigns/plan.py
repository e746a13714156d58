"""Reads and validates campaign files. The whole file is rejected if any of its trials cannot run."""

from __future__ import annotations

import os
import secrets
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import chdir
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

from drillyard.campaigns.program_files import hash_program_files
from drillyard.campaigns.records import MAX_TRIALS, CampaignPlan, CampaignSettings, PlannedDrill, PlannedOperator
from drillyard.campaigns.trial import (
    build_trial_options,
    build_up_request,
    create_planned_operator,
    operator_options,
    plan_drill,
)
from drillyard.drills import catalogue
from drillyard.drills.folders import check_hidden_from_sandbox
from drillyard.drills.run import build_cluster_request, load_for_cluster
from drillyard.drills.trial import virtual_time
from drillyard.drills.trial.options import check_time_limit
from drillyard.errors import Misuse
from drillyard.html.redaction import redact
from drillyard.inputs.documents import parse_toml
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import MAX_TABLES, BadInput, short_repr
from drillyard.inputs.quantities import parse_timeout
from drillyard.inputs.records import convert
from drillyard.operators.registry import EXEC_PREFIX, OPERATOR_DESCRIPTIONS, suggest_operator
from drillyard.runtimes import tiup
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.registry import DEFAULT, VIRTUAL, entry_named

MAX_OPERATORS, MAX_LABEL_LENGTH = 20, 200
INTERACTIVE_OPERATORS = ("human", "mcp")
RUNTIME_HINT_REPLACEMENT = "use --runtime local", 'set runtime = "local"'
FIX = "see `drillyard campaign run --help`"

Texts = Annotated[tuple[str, ...], Meta(max_length=MAX_TABLES)]


class OperatorTable(Struct, frozen=True, forbid_unknown_fields=True):
    run: str
    label: Annotated[str, Meta(min_length=1, max_length=MAX_LABEL_LENGTH)] | None = None
    sandbox: bool = False
    sandbox_paths: Texts = ()
    sandbox_env: Texts = ()
    prometheus: bool = False


class CampaignFile(Struct, frozen=True, forbid_unknown_fields=True):
    operators: Annotated[tuple[str | OperatorTable, ...], Meta(min_length=1, max_length=MAX_OPERATORS)]
    suite: str | None = None
    drills: Annotated[tuple[str, ...], Meta(min_length=1, max_length=MAX_TABLES)] | None = None
    trials: Annotated[int, Meta(ge=1, le=MAX_TRIALS)] = 1
    seed: Annotated[int, Meta(ge=0, le=10**15)] = 1
    runtime: str | None = None
    grade: str = "full"
    time_limit: float | str | None = None
    calls: Annotated[int, Meta(ge=1, le=10**15)] | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    version: Annotated[str, Meta(min_length=1)] | None = None


def read_campaign_file(path: Path, notify: Callable[[str], None] = lambda text: None) -> CampaignPlan:
    """Read a campaign file and return the campaign plan. Raises Misuse if the file is invalid.

    Paths in the file are relative to the file's folder. `notify` receives a message for each skipped drill in the
    suite.
    """
    source = f"campaign {path}"
    file = convert(parse_toml(read_text(path), source), CampaignFile, source, FIX)
    try:
        terms = _build_settings(file, path.parent)
        operators = tuple(_plan_operator(operator, path.parent) for operator in file.operators)
        _check_unique("label", (operator.label for operator in operators), "give each operator a unique `label`")
        drills = tuple(_plan_drills(file, terms, path.parent, notify))
        fix = "list each drill only once, and rename a file that has the name of another drill"
        _check_unique("drill", (drill.name for drill in drills), fix)
        plan = CampaignPlan(terms=terms, operators=operators, drills=drills, seed=file.seed, trials=file.trials)
        if plan.trial_count > MAX_TRIALS:
            problem = f"{plan.trial_count:,} trials exceed the limit of {MAX_TRIALS:,}"
            raise BadInput(problem, "split the campaign into several, each with its own `seed` and output folder")
    except Misuse as error:
        raise BadInput(f"{source}: {error.problem}", error.fix.replace(*RUNTIME_HINT_REPLACEMENT)) from error
    return plan


def check_runnable_locally(plan: CampaignPlan, directory: Path, home: Path, output: Path) -> None:
    """Raise Misuse if a server binary or operator cannot run on this machine, or a sandbox would expose `output`."""
    for binary in (plan.terms.pd_binary, plan.terms.tikv_binary):
        if binary and not (Path(binary).is_file() and os.access(binary, os.X_OK)):
            raise Misuse(f"{binary} is not an executable file", "use the path of a pd-server or tikv-server binary")
    for planned in plan.operators:
        if any(output.resolve().is_relative_to((directory / path).resolve()) for path in planned.sandbox_paths):
            problem = (
                f"the sandbox for {short_repr(planned.label)} would expose {output}, whose tapes reveal the true causes"
            )
            raise Misuse(problem, "use an --output folder outside `sandbox_paths`")
        try:
            with chdir(directory):
                create_planned_operator(planned, plan.seed, home)
        except Misuse as error:
            raise Misuse(
                f"operator {short_repr(planned.label)} (run from {directory}): {error.problem}", error.fix
            ) from error


async def install_servers(plan: CampaignPlan, home: Path) -> None:
    """Download the campaign's servers now, so that a failure stops the campaign instead of voiding its trials."""
    await RuntimeDispatcher(home).install_servers(build_up_request(plan.terms, f"trial-{secrets.token_hex(4)}"))


def _build_settings(file: CampaignFile, directory: Path) -> CampaignSettings:
    pd, tikv = (one and str((directory / one).absolute()) for one in (file.pd_binary, file.tikv_binary))
    entry = entry_named(file.runtime or (DEFAULT if pd or tikv or file.version else VIRTUAL).name)
    terms = CampaignSettings(
        runtime=entry.name,
        grade=file.grade,
        time_limit_s=None if file.time_limit is None else parse_timeout(file.time_limit, "time_limit"),
        calls=file.calls,
        pd_binary=pd or None,
        tikv_binary=tikv or None,
        server_version=tiup.parse_version(file.version) if file.version and entry.runs_binaries else file.version,
    )
    build_trial_options(terms)
    for given in file.operators:
        if isinstance(given, OperatorTable):
            virtual_time.reject_if_sockets_needed(
                terms.runtime, "`sandbox`" if given.sandbox else "`prometheus`" if given.prometheus else ""
            )
    return terms


def _plan_operator(given: str | OperatorTable, directory: Path) -> PlannedOperator:
    table = OperatorTable(given) if isinstance(given, str) else given
    if table.run in INTERACTIVE_OPERATORS:
        raise BadInput(
            f"the {table.run} operator is interactive and cannot run in a campaign",
            "use exec:COMMAND, or run single trials with `drillyard drill run`",
        )
    if "\0" in "".join((table.run, *table.sandbox_paths, *table.sandbox_env)):
        raise BadInput(f"the operator {short_repr(table.run)} contains a null character", "remove it")
    if table.run not in OPERATOR_DESCRIPTIONS and not table.run.startswith(EXEC_PREFIX):
        usable = [name for name in OPERATOR_DESCRIPTIONS if name not in INTERACTIVE_OPERATORS]
        raise BadInput(f"unknown operator {short_repr(table.run)}", suggest_operator(table.run, usable))
    planned = PlannedOperator(
        label=table.label or redact(table.run).text[:MAX_LABEL_LENGTH],
        run=table.run,
        sandbox=table.sandbox,
        sandbox_paths=table.sandbox_paths,
        sandbox_env=table.sandbox_env,
        prometheus=table.prometheus,
        files=hash_program_files(table.run, directory),
    )
    operator_options(planned).check(table.run)
    return planned


def _plan_drills(
    file: CampaignFile, terms: CampaignSettings, directory: Path, notify: Callable[[str], None]
) -> list[PlannedDrill]:
    if file.suite is None and file.drills is None:
        raise BadInput("neither `suite` nor `drills` is set", 'add suite = "basics"')
    suite = None if file.suite is None else catalogue.resolve_suite(file.suite, directory)
    folder = suite if suite and suite not in catalogue.SUITES else ""
    if folder:
        tables = [operator for operator in file.operators if isinstance(operator, OperatorTable)]
        check_hidden_from_sandbox(folder, (directory / path for table in tables for path in table.sandbox_paths))
    found, in_suite = [], catalogue.names(suite, notify)
    cluster = build_up_request(terms, "campaign")
    for name in [_find_drill(given, folder, in_suite, directory) for given in file.drills or ()] or in_suite:
        drill = load_for_cluster(name, file.seed, cluster)
        check_time_limit(drill, terms.time_limit_s)
        if suite and not catalogue.is_file(name) and name not in in_suite:
            raise BadInput(f"the drill {name} is not in the suite {suite}", "remove the `suite` setting")
        try:
            build_cluster_request(drill, cluster)
        except Misuse as refused:
            if file.drills:
                raise BadInput(f"the drill {drill.name} cannot run: {refused.problem}", refused.fix) from refused
            notify(f"skipping {name}: {refused.problem}")
            continue
        found.append(plan_drill(name, is_in_folder=bool(folder) and Path(name).parent.samefile(folder)))
    if not found:
        raise BadInput("none of the drills can run on this kind of cluster", "choose another `runtime`")
    return found


def _find_drill(given: str, folder: str, in_suite: Sequence[str], directory: Path) -> str:
    if catalogue.is_file(given):
        return str(directory / given)
    return catalogue.select(given, in_suite, folder) if folder else given


def _check_unique(what: str, names: Iterable[str], fix: str) -> None:
    [(name, count)] = Counter(names).most_common(1)
    if count > 1:
        raise BadInput(f"the {what} {short_repr(name)} appears {count} times", fix)
