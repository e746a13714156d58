"""Commands that create, inspect and remove whole clusters."""

from __future__ import annotations

import gc
from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import (
    DURATION,
    begin_command,
    cluster_options,
    json_option,
    name_option,
    new_name_option,
    option,
    print_health_result,
    run_with_recovery,
    timeout_option,
)
from drillyard.cli.help_pages import DocumentedCommand
from drillyard.cli.help_topics import TOPOLOGY_FILE

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from drillyard.health.findings.finding import ClusterFinding
    from drillyard.health.report import Report
    from drillyard.operations.status import LogLine

fail_on_warning_option = option("--fail-on-warning", help="Exit with code 4 if there is any finding.")


@click.command(
    cls=DocumentedCommand,
    sections=lambda: [TOPOLOGY_FILE],
    examples=["up", "up --name small --pd 1 --tikv 1", "up --topology cluster.toml"],
)
@name_option
@cluster_options
@json_option
def up(name: str, as_json: bool, **wanted: Any) -> int:
    """Start a cluster and wait until it is healthy.

    By default, the cluster has three PD and three TiKV members (pd0 to pd2, tikv0 to tikv2), which are emulated in
    Python and run as local processes. If the cluster is already running, this only runs the health checks.
    """
    from drillyard.api import ClusterOptions

    command, yard = begin_command("up", as_json, is_long=True)

    async def execute() -> int:
        return print_health_result(command, await yard.up(ClusterOptions(**wanted), name))

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["verify", "verify --wait --timeout 2m", "verify --fail-on-warning"])
@name_option
@option("--wait", help="Retry until all health checks pass or --timeout expires.")
@timeout_option("timeout")
@fail_on_warning_option
@json_option
def verify(name: str, wait: bool, timeout: float, fail_on_warning: bool, as_json: bool) -> int:
    """Run the health checks and list any findings.

    The checks cover the processes, PD's quorum, timestamps, stores, replication, and reads and writes. The exit code
    is 0 if they all pass. Findings also cover problems that fail no check, and affect the exit code only with
    --fail-on-warning.
    """
    from drillyard.errors import DrillyardError
    from drillyard.output import console, json_output

    gc.set_threshold(100_000)  # frequent collections would take 5% of the time on a large cluster
    command, yard = begin_command("verify", as_json, is_long=wait)

    async def execute() -> int:
        cluster = yard.cluster(name)
        try:
            findings = await cluster.findings(timeout if wait else None)
        except DrillyardError as error:  # the cluster may have been removed since the health checks ran
            if cluster.report is None or (fail_on_warning and cluster.report.is_ready):
                raise
            console.print_stderr(f"note: the findings could not be collected: {error.problem}")
            findings = ()
        report = cluster.report
        assert report is not None
        problem = report.trouble

        def print_as_text() -> None:
            is_down = problem is not None and problem.is_down
            if not (command.listener.has_drawn or is_down):
                console.show_report(report)
            elif not is_down:
                console.show_failure_tolerance(report.survivability)
            console.show_unchecked(cluster.unchecked)
            console.show_verdict(report, findings)

        exit_code, parts = _exit_status(report, findings if fail_on_warning else ())
        parts |= json_output.verification_to_json(report, findings) | json_output.unchecked_to_json(cluster.unchecked)
        return command.report_result(exit_code, print_as_text, problem, **parts)

    return run_with_recovery(command, execute)


def _exit_status(report: Report, fatal_findings: Sequence[ClusterFinding]) -> tuple[int, dict[str, Any]]:
    """Return the exit code, and the JSON field `error` if the command fails only because of findings."""
    from drillyard.cli import exit_codes
    from drillyard.health.finding_report import summarise
    from drillyard.output.json_output import error_to_json

    if report.trouble is not None or not fatal_findings:
        return exit_codes.BY_OUTCOME[report.ending], {}
    error = error_to_json("not-ready", summarise(report, fatal_findings), fatal_findings[0].fix)
    return exit_codes.NOT_READY, {"error": error}


@click.command(cls=DocumentedCommand, examples=["diagnose", "diagnose --name prod"])
@name_option
@fail_on_warning_option
@json_option
def diagnose(name: str, fail_on_warning: bool, as_json: bool) -> int:
    """Find the cause of a failure and save an HTML report.

    This shows the same health checks and findings as `verify`. It also saves logs and other evidence in a directory,
    even if the cluster is healthy.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin_command("diagnose", as_json)

    async def execute() -> int:
        diagnosis = await yard.cluster(name).diagnose()
        problem = diagnosis.report.trouble
        exit_code, parts = _exit_status(diagnosis.report, diagnosis.findings if fail_on_warning else ())
        parts |= json_output.diagnosis_to_json(diagnosis)
        if problem is None and diagnosis.page is None:
            exit_code = exit_codes.COULD_NOT_START
            parts["error"] = json_output.error_to_json("could-not-start", diagnosis.evidence, console.NO_EVIDENCE_FIX)
        return command.report_result(exit_code, lambda: console.show_diagnosis(diagnosis), problem, **parts)

    return run_with_recovery(command, execute)


@click.command(
    cls=DocumentedCommand,
    sections=lambda: [TOPOLOGY_FILE],
    examples=["prove", "prove --pd-binary ./pd-server --tikv-binary ./tikv-server"],
)
@new_name_option
@cluster_options
@json_option
def prove(name: str | None, as_json: bool, **wanted: Any) -> int:
    """Self-test: start a temporary cluster, check it, remove it.

    Use this to confirm that an installation, a topology or a server binary works.
    """
    from drillyard.api import ClusterOptions
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin_command("prove", as_json, is_long=True)

    async def execute() -> int:
        proof = await yard.prove(ClusterOptions(**wanted), name)
        problem = proof.report.trouble

        def print_as_text() -> None:
            if not command.listener.has_drawn:
                console.show_report(proof.report)
            if problem is not None:
                console.show_problem(problem)
            if proof.down is not None:
                console.show_stop_report(proof.down)
            console.show_self_test_report(proof)

        return command.report_result(
            exit_codes.BY_OUTCOME[proof.ending], print_as_text, problem, **json_output.proof_to_json(proof)
        )

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["status", "status --name prod --json"])
@name_option
@json_option
def status(name: str, as_json: bool) -> int:
    """List the members and how many more of them can fail.

    To test whether the cluster serves requests, use `verify`.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin_command("status", as_json)

    async def execute() -> int:
        standing = await yard.cluster(name).status()

        def print_as_text() -> None:
            console.show_clusters([standing])
            console.show_members(standing.members, standing.tiflash)
            console.show_failure_tolerance(standing.survivability)

        return command.report_result(exit_codes.OK, print_as_text, deployment=json_output.status_to_json(standing))

    return run_with_recovery(command, execute)


@click.command("list", cls=DocumentedCommand, examples=["list"])
@json_option
def list_(as_json: bool) -> int:
    """List all clusters, running or stopped."""
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin_command("list", as_json)

    async def execute() -> int:
        listing = await yard.list()

        def print_as_text() -> None:
            console.show_clusters(listing.standings)
            for name in listing.unreadable:
                fix = console.with_program_name(f"remove it with `drillyard down --delete-data --name {name}`")
                console.print_line(f"{name:<20} plan.json is corrupt; {fix}")
            for name, why in listing.unreachable:
                console.print_line(f"{name:<20} unreachable: {why}")

        parts = {
            "deployments": [json_output.status_to_json(one) for one in listing.standings],
            "unreadable": list(listing.unreadable),
            "unreachable": [{"deployment": name, "why": why} for name, why in listing.unreachable],
        }
        return command.report_result(exit_codes.OK, print_as_text, **parts)

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["logs --since 5m", "logs tikv1 --follow"])
@click.argument("member", metavar="[MEMBER]", required=False)
@name_option
@option("--follow", "-f", help="Keep printing new lines as they are logged.")
@option(
    "--lines",
    "--tail",
    help="Number of lines per member (default: 100, unless --since is given). "
    "A member's log file and its stderr are counted separately.",
    metavar="N",
    type=click.IntRange(min=0),
)
@option("--since", help="Show only lines newer than this, such as 30s or 10m.", metavar="DURATION", type=DURATION)
@json_option
def logs(member: str | None, name: str, follow: bool, lines: int | None, since: float | None, as_json: bool) -> int:
    """Show the logs of all members or of one member."""
    import json
    import time

    from drillyard.cli import exit_codes
    from drillyard.cli.runner import run_until_stdout_closes
    from drillyard.operations.status import MAX_LOG_LINES
    from drillyard.output import console, json_output

    command, yard = begin_command("logs", as_json)
    command.is_endless = follow
    cluster = yard.cluster(name)

    def print_log_line(line: LogLine) -> bool:
        text = line.text if member is not None else f"{line.member:<8} {line.text}"
        return console.print_line(json.dumps(json_output.log_line_to_json(line)) if as_json else text)

    async def print_and_follow(found: Iterable[LogLine]) -> None:
        for line in found:
            if not print_log_line(line):
                return
        async for line in cluster.follow(member):
            if not print_log_line(line):
                return

    async def execute() -> int:
        limit = lines if lines is not None else 100 if since is None else MAX_LOG_LINES
        found = await cluster.logs(member, limit, None if since is None else time.time() - since)
        if follow:
            await run_until_stdout_closes(print_and_follow(found))
            return exit_codes.OK

        def print_as_text() -> None:
            for line in found:
                if not print_log_line(line):
                    return

        return command.report_result(
            exit_codes.OK, print_as_text, lines=[json_output.log_line_to_json(line) for line in found]
        )

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["connect", "connect --env"])
@name_option
@option("--hosts", help="Print only the /etc/hosts entries for members in containers.")
@option("--write-hosts", "written", help="Write the hosts entries to FILE, replacing earlier ones.", metavar="FILE")
@option("--remove-hosts", "removed", help="Remove the hosts entries from FILE.", metavar="FILE")
@option("--env", "as_variable", help="Print a shell command that exports PD_ADDRS.")
@option("--forward", help="Forward the Kubernetes pods' ports to this machine until Ctrl-C.")
@json_option
def connect(name: str, hosts: bool, written: str | None, removed: str | None, **flags: bool) -> int:
    """Print the PD endpoints that clients connect to."""
    import asyncio

    from drillyard.cli import exit_codes
    from drillyard.errors import DrillyardError
    from drillyard.health.report import ReportOutcome
    from drillyard.model.deployment import format_name_option
    from drillyard.output import console, json_output

    command, yard = begin_command("connect", flags["as_json"])

    async def execute() -> int:
        if removed is not None:
            yard.remove_hosts(removed)
            return command.report_result(
                exit_codes.OK, lambda: console.print_line(f"{removed} no longer has hosts entries for cluster members")
            )
        if written is not None:
            await yard.cluster(name).write_hosts(written)
        connection = await yard.cluster(name).connection()
        standing = connection.standing
        if not standing.is_up:  # another program may be using its ports by now
            down = DrillyardError(
                f"cluster {name!r} is down", f"start it with `drillyard up{format_name_option(name)}`"
            )
            return command.report_error(exit_codes.NOT_READY, ReportOutcome.NOT_READY.value, down)

        def print_as_text() -> None:
            if written is not None:
                console.print_line(f"wrote the members' hosts entries to {written}")
            elif flags["as_variable"]:
                console.print_line(f"export PD_ADDRS={','.join(standing.pd_endpoints)}")
            else:
                console.show_connection(connection, only_hosts=hosts)

        parts = {
            "pd_endpoints": list(standing.pd_endpoints),
            "deployment": json_output.status_to_json(standing),
            "network": json_output.network_to_json(connection),
        }
        if not flags["forward"]:
            return command.report_result(exit_codes.OK, print_as_text, **parts)
        async with yard.cluster(name).forward():
            command.is_endless = True
            command.report_result(exit_codes.OK, print_as_text, **parts)
            return await asyncio.Future[int]()

    return run_with_recovery(command, execute)


@click.command(
    cls=DocumentedCommand, examples=["adopt my-compose-project", "adopt basic --context prod --namespace tidb"]
)
@click.argument("project", metavar="PROJECT")
@new_name_option
@option("--context", help="Kubernetes context in which the cluster runs.", metavar="NAME")
@option(
    "--namespace", help="Kubernetes namespace (default: the context's, default or drillyard-PROJECT).", metavar="NAME"
)
@option("--cacert", help="CA certificate for a Kubernetes cluster with TLS.", metavar="FILE")
@option("--cert", help="Client certificate for TLS.", metavar="FILE")
@option("--key", help="Client private key for TLS.", metavar="FILE")
@json_option
def adopt(project: str, name: str | None, as_json: bool, **place: str | None) -> int:
    """Manage an existing Docker Compose or Kubernetes cluster.

    PROJECT is the Compose project or, with --context, the name of a TidbCluster or of a cluster from
    `render kubernetes`. To monitor a cluster through its PD address alone, use `attach`.

    At first, Drillyard only observes an adopted Kubernetes cluster. To let Drillyard change it, run `attach` with
    the same name and --allow-writes or --allow-actions.
    """
    from drillyard.cli import exit_codes
    from drillyard.output import console, json_output

    command, yard = begin_command("adopt", as_json)

    async def execute() -> int:
        standing = await yard.adopt(project, name or project, **place)

        def print_as_text() -> None:
            console.show_clusters([standing])
            console.show_members(standing.members)

        return command.report_result(exit_codes.OK, print_as_text, deployment=json_output.status_to_json(standing))

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["attach prod --pd pd.example.com:2379", "attach prod --allow-writes"])
@click.argument("name", metavar="NAME")
@option("--pd", help="PD endpoints of the cluster. One is enough.", metavar="HOST:PORT[,...]")
@option("--cacert", help="CA certificate for TLS.", metavar="FILE")
@option("--cert", help="Client certificate for TLS.", metavar="FILE")
@option("--key", help="Client private key for TLS.", metavar="FILE")
@option(
    "--map-address",
    "mappings",
    help="Reach an advertised HOST:PORT or HOST at another one, such as a tunnel. Can be repeated.",
    metavar="FROM=TO",
    multiple=True,
)
@option("--allow-writes", help="Allow writes by the health checks, `put` and `load`.")
@option("--allow-actions", help="Allow actions that change the cluster.")
@json_option
def attach(name: str, pd: str | None, mappings: tuple[str, ...], as_json: bool, **options: Any) -> int:
    """Monitor any cluster by its PD address (read-only by default).

    Choose a NAME for the cluster, and pass it to other commands with --name. Drillyard does not start or stop the
    members of an attached cluster. To change the permissions later, run `attach` again without --pd.

    Writes and actions that would damage TiDB or other transactional data are always refused.
    """
    from drillyard.cli import exit_codes
    from drillyard.health.finding_report import finding_record
    from drillyard.model.deployment import BELONGS_TO_TIDB, TIDB_UNKNOWN, TidbPresence
    from drillyard.output import console, json_output

    command, yard = begin_command("attach", as_json)

    async def execute() -> int:
        address_map = dict(mapping.partition("=")[::2] for mapping in mappings)
        standing = await yard.attach(name, () if pd is None else pd, address_map=address_map, **options)

        def print_as_text() -> None:
            console.show_clusters([standing])
            console.show_members(standing.members, standing.tiflash)
            if standing.used_by:
                console.print_line(f"used by: {', '.join(standing.used_by)}")
            allowed = {"writes": options["allow_writes"], "admin changes": options["allow_actions"]}
            console.print_line(
                "; ".join(f"{what}: {'allowed' if may else 'not allowed'}" for what, may in allowed.items())
            )
            if standing.tidb is TidbPresence.PRESENT:
                console.print_line(
                    f"note: {BELONGS_TO_TIDB}, so run-gc is refused; "
                    "raw writes are refused unless it uses API version 2"
                )
            elif standing.tidb is TidbPresence.UNKNOWN and any(allowed.values()):
                console.print_line(f"note: {TIDB_UNKNOWN}; raw writes and run-gc are refused until etcd responds")
            for finding in standing.findings:
                console.print_line(f"{console.format_finding(finding)}\n  fix: {finding.fix}")

        return command.report_result(
            exit_codes.OK,
            print_as_text,
            deployment=json_output.status_to_json(standing),
            used_by=list(standing.used_by),
            findings=[finding_record(finding) for finding in standing.findings],
        )

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["down", "down --name small --delete-data"])
@name_option
@option("--all", "is_all", help="Stop all clusters.")
@option("--delete-data", help="Also delete the data and logs.")
@option("--if-exists", help="Exit with code 0 if the cluster does not exist.")
@json_option
@click.pass_context
def down(context: click.Context, name: str, is_all: bool, delete_data: bool, if_exists: bool, as_json: bool) -> int:
    """Stop a cluster and check that nothing is left running.

    Data and logs are kept unless you pass --delete-data. An attached cluster keeps running and is only removed from
    Drillyard's list.
    """
    from drillyard.cli import exit_codes
    from drillyard.errors import NoSuchDeployment
    from drillyard.output import console, json_output

    if is_all and context.get_parameter_source("name") is click.core.ParameterSource.COMMANDLINE:
        raise click.BadParameter("cannot be combined with --name", param_hint="--all")
    command, yard = begin_command("down", as_json)

    async def stop_one() -> int:
        try:
            report = await yard.cluster(name).down(delete_data=delete_data)
        except NoSuchDeployment as missing:
            if not if_exists:
                raise
            problem = missing.problem
            return command.report_result(exit_codes.OK, lambda: console.print_line(problem))
        exit_code = exit_codes.OK if report.is_clean else exit_codes.NOT_CLEAN
        return command.report_result(
            exit_code, lambda: console.show_stop_report(report), down=json_output.down_report_to_json(report)
        )

    async def stop_all() -> int:
        reports = await yard.down_all(delete_data=delete_data)
        exit_code = exit_codes.OK if all(report.is_clean for report in reports) else exit_codes.NOT_CLEAN

        def print_as_text() -> None:
            for report in reports:
                console.show_stop_report(report)
            if not reports:
                console.print_line("there are no clusters")

        return command.report_result(
            exit_code, print_as_text, downs=[json_output.down_report_to_json(report) for report in reports]
        )

    return run_with_recovery(command, stop_all if is_all else stop_one)


@click.command(cls=DocumentedCommand, examples=["reset --delete-data"])
@name_option
@option("--delete-data", help="Confirm that all keys may be deleted.")
@timeout_option("timeout")
@json_option
def reset(name: str, delete_data: bool, timeout: float, as_json: bool) -> int:
    """Start or resume all members and delete all keys."""
    from drillyard.cli import exit_codes
    from drillyard.errors import DrillyardError
    from drillyard.output import console, json_output

    command, yard = begin_command("reset", as_json, is_long=True)
    if not delete_data:
        wrong = f"a reset deletes every key in cluster {name!r}"
        return command.report_error(
            exit_codes.BAD_INPUT, "bad-input", DrillyardError(wrong, "add --delete-data to confirm")
        )

    async def execute() -> int:
        done = await yard.cluster(name).reset(timeout)
        problem = done.report.trouble

        def print_as_text() -> None:
            if problem is not None:
                console.show_problem(problem)
            else:
                console.show_reset(done)

        return command.report_result(
            exit_codes.BY_OUTCOME[done.ending], print_as_text, problem, **json_output.reset_report_to_json(done)
        )

    return run_with_recovery(command, execute)
