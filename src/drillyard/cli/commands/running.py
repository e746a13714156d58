"""`drillyard run`: give any program a cluster for as long as it runs."""

from __future__ import annotations

import contextlib
import sys
from typing import Any

import click

from drillyard.cli.commands.common import (
    DURATION,
    begin_command,
    cluster_options,
    new_name_option,
    option,
    print_health_result,
    run_with_recovery,
)
from drillyard.cli.help_pages import DocumentedCommand, HelpSection

ENVIRONMENT = HelpSection(
    "Environment of the command",
    rows={
        "PD_ENDPOINTS": "The PD members' host:port addresses, comma-separated.",
        "PD_URL": "The first PD address, as a URL.",
        "DRILLYARD_CLUSTER": "The cluster's name. It makes `drillyard kill`, `leader`, `fault` and the other commands "
        "act on this cluster.",
    },
)
CHAOS = HelpSection(
    "Chaos",
    "Faults come one at a time, each after the cluster has recovered from the last, and never break a quorum. Each "
    "lasts half of the interval. The default kinds are kill, pause and cut. The others are latency, packet-loss, "
    "slow-disk and stutter. Any --chaos-* option implies --chaos.",
)


@click.command(
    "run",
    cls=DocumentedCommand,
    context_settings={"allow_interspersed_args": False},
    sections=lambda: [ENVIRONMENT, CHAOS],
    examples=["run -- go test ./... -v", "run --chaos -- cargo test", "run --version v8.5.5 -- ./failover.sh"],
)
@click.argument("words", metavar="-- COMMAND [ARGUMENT ...]", nargs=-1, type=click.UNPROCESSED)
@new_name_option
@cluster_options
@option("--keep", help="Leave the cluster running afterwards.")
@option("--chaos", help="Inject a seeded series of faults while the command runs.")
@option("--chaos-kinds", help="Comma-separated kinds of fault.", metavar="KINDS")
@option("--chaos-interval", help="Time from one fault to the next (default: 10s).", metavar="DURATION", type=DURATION)
@option("--chaos-seed", help="Repeat the series with this seed (default: random).", metavar="N", type=int)
@option("--json", "as_json", help="Print the result as JSON, on the last line of stderr.")
def run(words: tuple[str, ...], name: str | None, keep: bool, chaos: bool, as_json: bool, **wanted: Any) -> int:
    """Run a command, such as your tests, on a temporary cluster.

    The command starts when the cluster is healthy, and its exit code is returned. If it fails, the cluster's logs are
    saved. The cluster is then removed, even after Ctrl-C or SIGKILL. If --name is an existing cluster, that one is used
    and kept.
    """
    from drillyard.api import ClusterOptions, NotReady
    from drillyard.api.options import unique_name
    from drillyard.cli.run_command.child import CannotRun
    from drillyard.cli.run_command.lifecycle import run_on_cluster
    from drillyard.output import console, json_output

    if not words:
        raise click.UsageError("the command to run is missing; write it after --, as in `run -- go test ./...`")
    seed, kinds, interval_s = (wanted.pop(f"chaos_{setting}") for setting in ("seed", "kinds", "interval"))
    command, yard = begin_command("run", as_json)

    async def execute() -> int:
        plan = None
        if chaos or (seed, kinds, interval_s) != (None, None, None):
            from drillyard.faults.series import ChaosPlan

            plan = ChaosPlan.from_user_input(seed, () if kinds is None else kinds, interval_s)
        chosen = unique_name("run") if name is None else name
        try:
            summary = await run_on_cluster(yard, chosen, ClusterOptions(**wanted), words, chaos=plan, keep=keep)
        except CannotRun as error:
            return command.report_error(error.exit_code, "bad-input", error)
        except NotReady as error:
            return print_health_result(command, error.report)

        def print_as_text() -> None:
            for line in summary.lines():
                console.print_line(console.with_program_name(line))

        parts = {"down": json_output.down_report_to_json(summary.down)} if summary.down else {}
        return command.report_result(summary.exit_code, print_as_text, run=summary.to_json(), **parts)

    with contextlib.redirect_stdout(sys.stderr):  # stdout belongs to the command
        return run_with_recovery(command, execute)
