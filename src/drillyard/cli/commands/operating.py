"""Commands for operators: `watch` and `web` monitor a cluster, and `act` and `mcp` run actions on it."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import (
    begin_command,
    json_option,
    name_option,
    option,
    parse_name_value,
    parse_receiver_url,
    require_extra,
    run_with_recovery,
)
from drillyard.cli.help_pages import DocumentedCommand, TopicCommand
from drillyard.cli.help_topics import describe_action

if TYPE_CHECKING:
    from collections.abc import Callable

    from drillyard.health.incidents import IncidentEvent
    from drillyard.watch.finding_tracker import FindingsUpdate
    from drillyard.watch.receiver import AlertReceiver
    from drillyard.watch.watcher import Health

policy_option = option(
    "--policy",
    help="Which actions are allowed: look (read-only), ask (every change needs consent), "
    "safe (risky changes need consent) or all.",
    metavar="POLICY",
    default="safe",
    type=click.Choice(["look", "ask", "safe", "all"]),
)


@click.command(cls=DocumentedCommand, examples=["watch", "watch --alertmanager http://127.0.0.1:9093"])
@name_option
@option(
    "--webhook",
    help="Also post incidents and findings to this URL, in Alertmanager's webhook format.",
    metavar="URL",
    type=parse_receiver_url,
)
@option(
    "--alertmanager",
    help="Also send incidents and findings to this Alertmanager.",
    metavar="URL",
    type=parse_receiver_url,
)
@option(
    "--metrics",
    help="Also serve Prometheus metrics on this loopback port.",
    metavar="PORT",
    type=click.IntRange(0, 65535),
)
@option("--json", "as_json", help="Print one JSON object for each change.")
def watch(
    name: str, webhook: AlertReceiver | None, alertmanager: AlertReceiver | None, metrics: int | None, as_json: bool
) -> int:
    """Print incidents and findings as they start and end."""
    from drillyard.cli.runner import run_until_stdout_closes
    from drillyard.output import console
    from drillyard.output.watch_lines import WatchFormatter
    from drillyard.runtimes.home import Home
    from drillyard.watch.alertmanager import Alertmanager
    from drillyard.watch.exporter import serve_metrics
    from drillyard.watch.webhook import Webhook

    command, yard = begin_command("watch", as_json)
    command.is_endless = True
    listeners: list[Callable[[IncidentEvent | Health | FindingsUpdate], None]] = []

    async def follow() -> None:
        formatter = WatchFormatter(as_json)
        async for change in yard.cluster(name).watch_with_findings():
            for notify in listeners:
                notify(change)
            for line in formatter.lines(change):
                console.print_line(line)

    async def execute() -> int:
        async with AsyncExitStack() as stack:
            if webhook is not None:
                sender = await stack.enter_async_context(Webhook(webhook, name, console.print_stderr))
                listeners.append(sender.on_change)
            if alertmanager is not None:
                informer = await stack.enter_async_context(Alertmanager(alertmanager, name, console.print_stderr))
                listeners.append(informer.on_change)
            if metrics is not None:
                exporter, address = await stack.enter_async_context(serve_metrics(name, Home(yard.home), metrics))
                listeners.append(exporter.on_change)
                console.print_stderr(f"metrics: {address}")
            await run_until_stdout_closes(follow())
        return 0

    return run_with_recovery(command, execute)


@click.command(
    cls=TopicCommand,
    describe=describe_action,
    examples=["act stores", "act evict-leaders member=tikv1 --reason maintenance"],
)
@click.argument("action", metavar="[ACTION]", required=False)
@click.argument("arguments", metavar="[NAME=VALUE ...]", nargs=-1)
@option("--reason", help="Reason for the action, recorded in the audit log.", metavar="TEXT", default="")
@option("--yes", "is_allowed", help="Run the action even if it is risky and needs consent.")
@name_option
@json_option
def act(action: str | None, arguments: tuple[str, ...], **more: Any) -> int:
    """Run an admin action, such as `stores` or `evict-leaders`.

    These are the same actions that operators use in drills. Omit ACTION to list them, and run `act ACTION --help`
    to see an action's parameters. A risky action is refused, with an explanation, unless you pass --yes.
    """
    import asyncio

    from drillyard.actions.requests import ActionResult, Outcome, Policy, Request
    from drillyard.actions.table import action_named, actions
    from drillyard.cli import exit_codes
    from drillyard.errors import Misuse
    from drillyard.output import console

    command, yard = begin_command("act", more["as_json"])
    if action is None:
        return command.report_result(
            exit_codes.OK,
            lambda: console.print_line("\n".join(_format_action_list(actions()))),
            actions=sorted(actions()),
        )
    try:
        given = dict(map(parse_name_value, arguments))
    except click.UsageError:
        try:
            action_named(action)  # a mistyped action comes first on the line, so report it first
        except Misuse as error:
            return command.report_error(exit_codes.BAD_INPUT, "bad-input", error)
        raise

    def warn_about_load(request: Request) -> None:
        if request.cost.load_warning:
            console.print_stderr(f"warning: {request.cost.load_warning}")

    async def execute() -> int:
        if not yard.exists(more["name"]):
            action_named(action)  # report a mistyped action first; a cluster's executor would refuse it
        policy = Policy.ALL if more["is_allowed"] else Policy.SAFE
        async with yard.cluster(more["name"]).executor(policy) as executor:
            answers: list[ActionResult] = []
            executor.on_start = warn_about_load
            try:
                answer = await executor.call(action, given, more["reason"], on_answer=answers.append)
            except asyncio.CancelledError:
                if executor.is_changing:
                    console.print_stderr(f"{action} has already started; waiting for it to finish")
                    await executor.finish()
                    console.print_stderr(f"{answers[0].outcome.value}: {answers[0].why or action}")
                raise
        is_done = answer.outcome is Outcome.DONE

        def print_as_text() -> None:
            if is_done:
                console.print_line(json.dumps(answer.value, indent=2, ensure_ascii=False))
                if answer.truncated:
                    console.print_stderr(answer.truncated)
                return
            console.print_stderr(f"{answer.outcome.value}: {answer.why}")
            if answer.outcome is Outcome.HELD:
                console.print_stderr("  fix: add --yes to run it anyway")

        record = {"name": action, "outcome": answer.outcome.value, "answer": answer.value, "why": answer.why}
        record |= {"truncated": answer.truncated} if answer.truncated else {}
        return command.report_result(exit_codes.OK if is_done else exit_codes.BAD_INPUT, print_as_text, action=record)

    return run_with_recovery(command, execute)


def _format_action_list(actions: Any) -> list[str]:
    lines = []
    for action in actions.values():
        words = [
            f"{p.name}=…" if p.is_required else f"[{p.name}={'…' if p.default is None else p.default}]"
            for p in action.parameters
        ]
        lines.append(f"{' '.join([action.name, *words]):<44} {action.about}")
    return lines


@click.command(cls=DocumentedCommand, examples=["mcp --policy look", "mcp --http 8700"])
@option(
    "--http",
    "port",
    help="Serve HTTP on this loopback port instead of using stdio.",
    metavar="PORT",
    type=click.IntRange(0, 65535),
)
@policy_option
@name_option
def mcp(port: int | None, policy: str, name: str) -> int:
    """Serve findings and admin actions as MCP tools."""
    from drillyard.health.causes.catalogue import CAUSES
    from drillyard.operators.session import OperatorSession
    from drillyard.output import console, json_output
    from drillyard.runtimes.trial_lock import is_in_trial

    command, yard = begin_command("mcp", as_json=False)
    command.is_endless = True

    async def list_findings() -> dict[str, Any]:
        cluster = yard.cluster(name)
        findings = await cluster.findings()
        assert cluster.report is not None
        return json_output.findings_summary_to_json(cluster.report, findings)

    async def execute() -> int:
        with require_extra("mcp"):
            from drillyard.operators.transports.mcp import create_action_server, serve_http, serve_stdio
        async with yard.cluster(name).executor(policy) as executor:
            has_trial = is_in_trial(executor.cluster.deployment.directory)
            server = create_action_server(OperatorSession(executor, CAUSES), None if has_trial else list_findings)
            if port is None:
                await serve_stdio(server)
            else:
                await serve_http(server, port, lambda address: console.print_stderr(f"MCP server: {address}"))
        return 0

    return run_with_recovery(command, execute)


@click.command(cls=DocumentedCommand, examples=["web", "web --name drill --port 8080"])
@option(
    "--port",
    help="Loopback port to listen on; 0 picks a free port.",
    metavar="PORT",
    default=0,
    type=click.IntRange(0, 65535),
)
@policy_option
@name_option
def web(port: int, policy: str, name: str) -> int:
    """Serve a live dashboard for a cluster.

    Open the printed URL in a browser, and press Ctrl-C to stop the server. During a drill, the page ends on the
    graded report, and the server then stops.
    """
    from drillyard.output import console

    command, yard = begin_command("web", as_json=False)
    command.is_endless = True

    async def execute() -> int:
        from drillyard.web.dashboard import serve_dashboard
        from drillyard.web.session import DashboardSession

        session = DashboardSession(yard.home, name, may_act=policy != "look")
        cluster = yard.cluster(name)
        async with cluster.executor(policy) as executor:
            await serve_dashboard(session, executor, port, lambda address: console.print_line(f"dashboard: {address}"))
        console.print_line("the trial is over, and its cluster has been removed")
        return 0

    return run_with_recovery(command, execute)
