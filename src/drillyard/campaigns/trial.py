"""Runs one trial attempt in the current process and produces its result files.

Each attempt gets its own Drillyard home directory, port range, temporary directory and cluster name, so concurrent
trials share nothing. A killed attempt leaves its cluster and home directory behind, and the next attempt on the same
machine removes them.

A virtual cluster's files are kept in memory where possible. RocksDB syncs several files whenever it opens or closes a
database, and on a disk that takes an eighth of a short trial.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from hashlib import sha256
from itertools import count
from pathlib import Path

from msgspec import json, structs

from drillyard import __version__
from drillyard.access import OperationContext
from drillyard.campaigns.program_files import check_program_files
from drillyard.campaigns.records import (
    FOLDER_SUITE,
    OUTPUT,
    PAGE,
    RESULT,
    TAPE,
    TRANSCRIPT,
    CampaignSettings,
    PlannedDrill,
    PlannedOperator,
    TokenUsage,
    TrialJob,
    TrialKey,
    TrialResult,
)
from drillyard.drills import catalogue, operator_output, run, runbook
from drillyard.drills.grading import Grade, GradeResult, TrialTimes
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.reports.statistics import is_excluded
from drillyard.drills.reports.text_report import TapePrinter
from drillyard.drills.trial.options import TrialOptions
from drillyard.errors import Busy, DrillyardError, Misuse
from drillyard.inputs.limits import MAX_RECORDING_BYTES
from drillyard.model.tape import OUTSIDE, ActionEvent, CrashEvent, LoadEvent, events_of_type, first_event_of_type
from drillyard.operations import operate, status
from drillyard.operators.registry import Operator, OperatorOptions, create_operator
from drillyard.runtimes.contract import ContainerImages, UpRequest
from drillyard.runtimes.registry import VIRTUAL
from drillyard.system import locks, memory_files, ports
from drillyard.system.disk_space import check_space_for_trials
from drillyard.system.waiting import CLOCK, run_shielded

HOMES, LOCK_FILE = "campaigns", "trial.lock"
TIMELINE_LINES, TIMELINE_CHARS = 30, 160
_PAGE_TOO_LARGE = (
    f"<!doctype html><p>This report is too large. Create it with <code>drillyard drill report {TAPE}</code>."
)
PORTS_PER_TRIAL = 100  # distance between the port offsets of concurrent trials


def build_trial_options(terms: CampaignSettings) -> TrialOptions:
    return TrialOptions.from_user_input(terms.grade, terms.time_limit_s, terms.calls)


def build_up_request(terms: CampaignSettings, name: str) -> UpRequest:
    return UpRequest(
        name,
        pd_binary=terms.pd_binary,
        tikv_binary=terms.tikv_binary,
        runtime=terms.runtime,
        version=terms.server_version,
        images=ContainerImages.of_version(terms.server_version) if terms.server_version else None,
    )


def operator_options(planned: PlannedOperator) -> OperatorOptions:
    return OperatorOptions(
        prometheus=planned.prometheus,
        sandbox=planned.sandbox,
        sandbox_paths=planned.sandbox_paths,
        sandbox_env=planned.sandbox_env,
    )


def create_planned_operator(planned: PlannedOperator, seed: int, home: Path) -> Operator:
    """Create the operator for a campaign trial, or raise Misuse.

    The directory `home` contains every trial's files, so it is hidden from a sandboxed operator.
    """
    operator = create_operator(planned.run, seed, home, lambda text: None, options=operator_options(planned))
    return replace(operator, name=planned.label)


def hash_operator(operator: PlannedOperator) -> str:
    """Hash the operator's definition. Results store the hash because the command itself may contain secrets."""
    return sha256(json.encode(structs.replace(operator, label=""))).hexdigest()[:12]


def plan_drill(drill: str, *, is_in_folder: bool = False) -> PlannedDrill:
    """Describe a drill so that a worker can run it without the user's files."""
    source = catalogue.snapshot(drill)
    planned = PlannedDrill(
        name=catalogue.name_of(source),
        suite=FOLDER_SUITE if is_in_folder else catalogue.version_of(source),
        hash=catalogue.hash_of(source),
        is_combined=catalogue.is_combined(source),
    )
    return planned if isinstance(source, str) else structs.replace(planned, text=source.text, parts=source.parts)


def drill_source(drill: PlannedDrill) -> catalogue.DrillSource:
    return catalogue.DrillCopy(drill.name, drill.text, drill.parts) if drill.text else drill.name


def trial_seed(drill: PlannedDrill, round_: int) -> int:
    """Return the drill's seed for this round, derived in the same way as by `drill run --suite`."""
    return catalogue.seed_in_suite(drill_source(drill), round_) if drill.suite else round_


def void_result(job: TrialJob, reason: str) -> TrialResult:
    """Return a void result for an attempt that produced no tape."""
    return TrialResult(
        key=TrialKey(operator=job.operator.label, drill=job.drill.name, round=job.round),
        seed=trial_seed(job.drill, job.round),
        version=job.version,
        suite=job.drill.suite,
        drill_hash=job.drill.hash,
        terms=job.terms,
        operator_hash=hash_operator(job.operator),
        isolation="",
        grade=Grade(GradeResult.VOID, TrialTimes(), (reason,)),
        has_tape=False,
        is_combined=job.drill.is_combined,
    )


async def run_attempt(job: TrialJob) -> dict[str, str]:
    """Run the trial and return the contents of its result files by name. Raises DrillyardError.

    This changes the working directory and environment variables of the current process.
    """
    if job.version != __version__ or catalogue.hash_of(drill_source(job.drill)) != job.drill.hash:
        problem = (
            f"the worker has a different release of drillyard ({__version__}) than the one that planned the campaign "
            f"({job.version})"
        )
        raise Misuse(problem, "install the same release on all machines")
    with suppress(OSError):
        os.chdir(job.directory)
    check_program_files(job.operator)
    shared = OperationContext.for_home(Path(job.home) if job.home else None).home
    try:
        return await _run_in_own_home(job, shared)
    except (OSError, DrillyardError):
        check_space_for_trials(shared)
        raise


async def _run_in_own_home(job: TrialJob, shared: Path) -> dict[str, str]:
    seed, began = trial_seed(job.drill, job.round), CLOCK.monotonic()
    async with _temporary_home(shared / HOMES) as home:
        if job.terms.runtime == VIRTUAL.name and (in_memory := memory_files.private_directory()):
            (home / VIRTUAL.name).symlink_to(in_memory)
        order = run.TrialRequest(
            drill_source(job.drill),
            create_planned_operator(job.operator, seed, shared),
            seed,
            build_up_request(job.terms, f"trial-{secrets.token_hex(4)}"),
            options=build_trial_options(job.terms),
        )
        trial = await run.run_drill(OperationContext.for_home(home), order)
        if is_excluded(trial.grade):
            check_space_for_trials(shared)
        return _build_result_files(job, order.operator, trial, CLOCK.monotonic() - began)


def _build_result_files(job: TrialJob, operator: Operator, trial: run.GradedTrial, wall_s: float) -> dict[str, str]:
    output, crash = operator_output.read_operator_output(trial.tape), first_event_of_type(trial.events, CrashEvent)
    output, end = replace(output, path=output.path and f"{OUTPUT}, next to this report"), output.end
    result = structs.replace(
        void_result(job, ""),
        isolation=trial.trial.separation,
        grade=trial.grade,
        calls=sum(event.why != OUTSIDE for event in events_of_type(trial.events, ActionEvent)),
        usage=TokenUsage(
            input_tokens=end.input_tokens,
            output_tokens=end.output_tokens,
            cost=end.cost,
            is_incomplete=end.is_usage_incomplete,
        ),
        wall_s=round(wall_s, 1),
        has_tape=True,
        is_deterministic=operator.is_built_in and job.terms.runtime == VIRTUAL.name,
        error=crash.error if crash else "",
        error_lines=tuple(output.last_lines) if crash else (),
        timeline=_summarise_events(trial),
    )
    files = {
        RESULT: json.encode(result).decode(),
        TAPE: trial.tape.read_text("utf-8"),
        PAGE: render_report([trial.events], [output], runbook.find_page),
    }
    if len(files[PAGE].encode(errors="replace")) > MAX_RECORDING_BYTES:  # HTML's escapes can make text six times longer
        files[PAGE] = _PAGE_TOO_LARGE
    for name, suffix in ((OUTPUT, operator_output.OUTPUT), (TRANSCRIPT, operator_output.TRANSCRIPT)):
        with suppress(FileNotFoundError):
            files[name] = trial.tape.with_suffix(suffix).read_text("utf-8", "replace")
    return files


def _summarise_events(trial: run.GradedTrial) -> tuple[str, ...]:
    events = (event for event in trial.events if not isinstance(event, LoadEvent))
    lines = [line[:TIMELINE_CHARS] for line in map(TapePrinter().format_event, events) if line]
    omitted = len(lines) - TIMELINE_LINES
    return (*lines[:TIMELINE_LINES], *([f"and {omitted} more"] if omitted > 0 else []))


@asynccontextmanager
async def _temporary_home(folder: Path) -> AsyncIterator[Path]:
    with ExitStack() as stack:
        home, left = _create_home(folder, stack)
        for one in left:
            await _remove_home(one)
        try:
            yield home
        finally:
            await run_shielded(_remove_home(home))


def _create_home(folder: Path, stack: ExitStack) -> tuple[Path, list[Path]]:
    """Create a Drillyard home directory for this trial.

    Return the new directory, and a list of the home directories that killed trials left behind. All of these
    directories stay locked until `stack` is closed.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    left = []
    with locks.hold_lock(folder / LOCK_FILE):
        for other in folder.iterdir():
            with suppress(Busy, FileNotFoundError, NotADirectoryError):
                stack.enter_context(locks.hold_lock(other / LOCK_FILE, 0.0))
                left.append(other)
        home = Path(tempfile.mkdtemp(dir=folder, prefix=""))
        stack.enter_context(locks.hold_lock(home / LOCK_FILE))
    (home / "tmp").mkdir()
    tempfile.gettempdir()  # keep using the system temp directory here, since sandboxes cannot see `home`
    os.environ.update(DRILLYARD_HOME=str(home), TMPDIR=str(home / "tmp"))
    os.environ[ports.OFFSET_ENV_VAR] = str(_reserve_port_offset(folder, stack))
    return home, left


def _reserve_port_offset(folder: Path, stack: ExitStack) -> int:
    """Reserve a port offset for this trial's cluster.

    The offset is never 0. Otherwise, another trial's operator could reach this cluster by running `pd-ctl` with its
    default address.
    """
    for slot in count(1):
        if offset := (ports.offset() + slot * PORTS_PER_TRIAL) % ports.MAX_OFFSET:
            with suppress(Busy):
                stack.enter_context(locks.hold_lock(folder / f"ports-{slot}.lock", 0.0))
                break
    return offset


async def _remove_home(home: Path) -> None:
    """Shut down a trial's cluster and delete its home directory. Keep the directory if the shutdown fails."""
    scope = OperationContext.for_home(home)
    await operate.down_orphans(scope)
    listing = await status.list_deployments(scope)
    if not (listing.standings or listing.unreachable):
        shutil.rmtree(home, ignore_errors=True)
