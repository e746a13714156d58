"""`drillyard campaign`: run many trials with several operators and report the results."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import begin_command, json_option, option, require_extra, run_with_recovery
from drillyard.cli.help_pages import DocumentedGroup
from drillyard.cli.help_topics import CAMPAIGN_FILE
from drillyard.model.plurals import format_count

if TYPE_CHECKING:
    from contextlib import AbstractContextManager
    from pathlib import Path

    from drillyard.campaigns.executors import TrialPool
    from drillyard.campaigns.summary import CampaignSummary
    from drillyard.cli.runner import CommandRun


@click.group(cls=DocumentedGroup, examples=["campaign run campaign.toml -o results", "campaign report results"])
def campaign() -> None:
    """Compare operators over many drill trials."""


def _parse_shard(context: click.Context, param: click.Parameter, given: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d{1,6})/(\d{1,6})", given.strip())
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise click.BadParameter("expected I/N with I from 1 to N, such as 2/4")
    return int(found[1]), int(found[2])


def _parse_rate(context: click.Context, param: click.Parameter, given: str | None) -> float | None:
    if given is None:
        return None
    found = re.fullmatch(r"(\d{1,3}(?:\.\d{0,9})?|\.\d{1,9}) ?(%?)", given.strip())
    if not found or float(found[1]) > 100:
        raise click.BadParameter("expected a rate such as 90% or 0.9")
    return float(f"{found[1]}e-2" if found[2] or float(found[1]) > 1 else found[1])


@campaign.command(
    sections=lambda: [CAMPAIGN_FILE],
    examples=["campaign run campaign.toml -o results", "campaign run campaign.toml -o shard2 --shard 2/4"],
)
@click.argument("file", metavar="FILE")
@option("--output", "-o", help="Directory for the results.", metavar="DIR", required=True)
@option(
    "--jobs",
    "-j",
    help="Number of parallel trials (default: one per core, or 1000 on Dask).",
    metavar="N",
    type=click.IntRange(1, 1000),
)
@option(
    "--shard",
    help="Split the trials into N shards and run only shard I.",
    metavar="I/N",
    default="1/1",
    callback=_parse_shard,
)
@option("--rerun-void", help="Run void trials again, including those whose model provider was unavailable.")
@option(
    "--max-errors",
    help="Stop after this many crashes or provider outages in a row from one operator (default: 5; 0 for never).",
    metavar="N",
    type=click.IntRange(min=0),
)
@option("--scheduler", help="Run the trials on the workers of this Dask scheduler.", metavar="ADDRESS")
@option("--tls-ca-file", help="CA certificate for the Dask connection.", metavar="FILE")
@option("--tls-cert", help="Client certificate for the Dask connection.", metavar="FILE")
@option("--tls-key", help="Client private key for the Dask connection.", metavar="FILE")
@json_option
def run(
    file: str,
    output: str,
    shard: tuple[int, int],
    rerun_void: bool,
    max_errors: int | None,
    as_json: bool,
    **where: Any,
) -> int:
    """Run the trials that a campaign file describes.

    To resume an interrupted campaign, run the same command again. The exit code is 0 if every trial was graded,
    whether it passed or failed, 4 if a trial is void (invalid), and 3 if the campaign had to stop.
    """
    if not where["scheduler"] and any(value for name, value in where.items() if name.startswith("tls")):
        raise click.UsageError("the --tls-* options require --scheduler")
    if not where["scheduler"]:
        from drillyard.campaigns.process import warm_up

        warm_up()
    import asyncio
    from pathlib import Path

    from drillyard.campaigns import plan as planning
    from drillyard.campaigns.campaign_run import CampaignRun
    from drillyard.campaigns.folder import REPORT, CampaignFolder
    from drillyard.campaigns.report_files import report_if_stopped, update_folder_report
    from drillyard.cli import exit_codes
    from drillyard.cli.campaign_progress import report_progress
    from drillyard.output import console

    command, yard = begin_command("campaign run", as_json)
    folder, directory = CampaignFolder(Path(output)), Path(file).absolute().parent

    async def execute() -> int:
        plan = planning.read_campaign_file(Path(file), console.print_stderr)
        if not where["scheduler"]:
            planning.check_runnable_locally(plan, directory, yard.home, folder.path)
            await planning.install_servers(plan, yard.home)
        if not (keys := list(plan.trial_keys(*shard))):
            console.print_stderr("this shard has no trials")
        with _open_pool(yard.home, **where) as pool, folder.lock_shard(*shard):
            trials = CampaignRun(plan, keys, folder, directory, rerun_void=rerun_void)
            try:
                with (
                    report_progress(len(keys) - len(trials.left), len(keys), is_quiet=as_json) as on_attempt,
                    report_if_stopped(folder.path),
                ):
                    await trials.run(pool, on_attempt, max_errors)
            except asyncio.CancelledError:
                console.print_stderr("the results so far are saved; run the same command again to resume")
                raise
        summary = update_folder_report(folder.path, shard)
        code = exit_codes.OK if all(trial.is_counted for trial in summary.trials) else exit_codes.NOT_READY
        advice = ["To run the void trials again, add --rerun-void."] if code else []
        return _print_summary(command, code, summary, [*advice, f"HTML report: {folder.path / REPORT}"])

    return run_with_recovery(command, execute)


def _open_pool(
    home: Path, jobs: int | None, scheduler: str | None, **tls: str | None
) -> AbstractContextManager[TrialPool]:
    from drillyard.campaigns import executors
    from drillyard.output import console

    if not scheduler:
        return executors.open_local_pool(jobs or executors.available_cores(), home)
    with require_extra("dask"):
        from drillyard.campaigns.dask_pool import DaskTlsFiles, open_dask_pool
    return open_dask_pool(
        scheduler, DaskTlsFiles(tls["tls_ca_file"], tls["tls_cert"], tls["tls_key"]), jobs, console.print_stderr
    )


@campaign.command(
    examples=["campaign report results --fail-under 90%", "campaign report shard1 shard2 --html report.html"]
)
@click.argument("folders", metavar="DIR [DIR ...]", nargs=-1, required=True)
@option("--operator", "labels", help="Include only this operator. Can be repeated.", metavar="LABEL", multiple=True)
@option("--html", help="Write an HTML report.", metavar="FILE")
@option("--csv", help="Write a CSV file with one row per trial.", metavar="FILE")
@option("--junit", help="Write a JUnit XML report.", metavar="FILE")
@option("--fail-under", help="Minimum pass rate for each operator, such as 90%.", metavar="RATE", callback=_parse_rate)
@json_option
def report(
    folders: tuple[str, ...], labels: tuple[str, ...], fail_under: float | None, as_json: bool, **files: str | None
) -> int:
    """Summarise a campaign's results, merging any shards.

    Each DIR is an output directory of `campaign run`. With --fail-under, the exit code is 8 if an operator's pass
    rate is too low. Otherwise it is 4 if a trial is void (invalid) or has no result.
    """
    from pathlib import Path

    from drillyard.campaigns.merging import summarise
    from drillyard.campaigns.report_files import write_html_report, write_report_file
    from drillyard.campaigns.reports import exports
    from drillyard.cli import exit_codes

    command, _ = begin_command("campaign report", as_json)

    async def execute() -> int:
        summary = summarise([Path(folder) for folder in folders], labels)
        if files["html"]:
            write_html_report(summary, Path(files["html"]))
        for name, text_of in (("csv", exports.render_csv), ("junit", exports.render_junit)):
            if path := files[name]:
                write_report_file(Path(path), text_of(summary))
        code, lines = exit_codes.OK, [f"wrote {path}" for path in files.values() if path]
        if fail_under is not None:
            under = {name: one for name, one in summary.operators.items() if one.is_below(fail_under)}
            lines += [
                f"FAILED: the pass rate of {name} is below {100 * fail_under:g} %"
                + f", counting {format_count(one.unavailable, 'unavailable trial')} as not passed"
                * bool(one.unavailable)
                for name, one in under.items()
            ]
            if unknown := len(summary.missing) + sum(not trial.is_counted for trial in summary.trials):
                lines.append(f"FAILED: {format_count(unknown, 'trial')} void or without a result")
            code = exit_codes.NOT_PASSED if under else exit_codes.NOT_READY if unknown else exit_codes.OK
        return _print_summary(command, code, summary, lines)

    return run_with_recovery(command, execute)


def _print_summary(command: CommandRun, code: int, summary: CampaignSummary, last_lines: list[str]) -> int:
    from drillyard.campaigns.reports import exports, text_report
    from drillyard.output import console

    def print_as_text() -> None:
        console.print_line(
            "\n".join((*text_report.format_text_report(summary), *map(text_report.escape_unprintable, last_lines)))
        )

    return command.report_result(
        code, print_as_text, campaign=exports.summary_to_json(summary) if command.is_json else None
    )
