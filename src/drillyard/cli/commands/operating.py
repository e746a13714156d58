"""Commands for operators: `watch` and `web` monitor a cluster, and `act` and `mcp` run actions on it."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, suppress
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

    from drillyard.health.causes.cause import Cause
    from drillyard.health.incidents import IncidentEvent
    from drillyard.watch.receiver import AlertReceiver
    from drillyard.watch.watcher import Health

WARNING_POLL_S = 10.0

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
    help="Also post incidents to this URL, in Alertmanager's webhook format.",
    metavar="URL",
    type=parse_receiver_url,
)
@option("--alertmanager", help="Also send incidents to this Alertmanager.", metavar="URL", type=parse_receiver_url)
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
    """Print incidents and warnings as they happen."""
    import asyncio

    from drillyard.cli.runner import run_until_stdout_closes
    from drillyard.errors import DrillyardError
    from drillyard.output import console
    from drillyard.runtimes.home import Home
    from drillyard.watch.alertmanager import Alertmanager
    from drillyard.watch.exporter import serve_metrics
    from drillyard.watch.watcher import Health
    from drillyard.watch.webhook import Webhook

    command, yard = begin_command("watch", as_json)
    command.is_endless = True
    listeners: list[Callable[[IncidentEvent | Health], None]] = []

    async def follow() -> None:
        is_ready: bool | None = None
        async for change in yard.cluster(name).watch():
            for notify in listeners:
                notify(change)
            if isinstance(change, Health):
                if change.is_ready != is_ready:
                    is_ready = change.is_ready
                    console.print_line(_format_health(change, as_json))
            else:
                console.print_line(_format_incident(change, as_json))

    async def poll_warnings() -> None:
        """Poll for warnings. Print a warning again only if it has cleared and come back."""
        known: set[tuple[str, tuple[str, ...]]] = set()
        while True:
            await asyncio.sleep(WARNING_POLL_S)
            with suppress(DrillyardError):  # `follow` reports these errors
                found = {(cause.name, cause.members): cause for cause in await yard.cluster(name).concerns()}
                for warning in (one for key, one in found.items() if key not in known):
                    console.print_line(_format_warning(warning, as_json))
                known = set(found)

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
            surveying = asyncio.create_task(poll_warnings())
            stack.callback(surveying.cancel)
            await run_until_stdout_closes(follow())
        return 0

    return run_with_recovery(command, execute)


def _format_health(health: Health, as_json: bool) -> str:
    from drillyard.health.checks import WRITES_NOT_TESTED

    if as_json:
        fields = {"pd_may_fail": health.pd_may_fail, "tikv_may_fail": health.tikv_may_fail}
        fields |= {} if health.were_writes_tried else {"were_writes_tried": False}
        return json.dumps({"at": health.at, "event": "health", "is_ready": health.is_ready, **fields})
    ready = "healthy" if health.were_writes_tried else f"serves reads, {WRITES_NOT_TESTED}"
    return f"{_format_time(health.at)}  {ready if health.is_ready else 'not healthy'}"


def _format_incident(event: IncidentEvent, as_json: bool) -> str:
    incident = event.incident
    finding = incident.finding
    if as_json:
        symptom = dict.fromkeys(("symptom", "cause"), finding.symptom.value)  # `cause` is the old field name
        fields = {**symptom, "member": finding.member, "text": finding.text}
        times = {"first": incident.first, "last": incident.last}
        return json.dumps({"at": event.at, "event": event.change.value, "key": incident.key, **fields, **times})
    what = finding.text if event.change == "opened" else f"after {incident.last - incident.first:.0f} s"
    return f"{_format_time(event.at)}  incident {event.change.value}: {incident.key}  {what}"


def _format_warning(warning: Cause, as_json: bool) -> str:
    import time

    from drillyard.health.report import cause_record
    from drillyard.output.console import format_warning

    if as_json:
        key = "/".join((warning.name, *warning.members[:1]))
        return json.dumps({"at": time.time(), "event": "concern", "key": key, "concern": cause_record(warning)})
    return f"{_format_time(time.time())}  {format_warning(warning)}"


def _format_time(at: float) -> str:
    import time

    return time.strftime("%H:%M:%S", time.localtime(at))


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

    from drillyard.actions.requests import ActionResult, Outcome, Policy
    from drillyard.actions.table import actions
    from drillyard.cli import exit_codes
    from drillyard.output import console

    command, yard = begin_command("act", more["as_json"])
    if action is None:
        return command.report_result(
            exit_codes.OK,
            lambda: console.print_line("\n".join(_format_action_list(actions()))),
            actions=sorted(actions()),
        )
    given = dict(map(parse_name_value, arguments))

    async def execute() -> int:
        policy = Policy.ALL if more["is_allowed"] else Policy.SAFE
        async with yard.cluster(more["name"]).executor(policy) as executor:
            answers: list[ActionResult] = []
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
                return
            console.print_stderr(f"{answer.outcome.value}: {answer.why}")
            if answer.outcome is Outcome.HELD:
                console.print_stderr("  fix: add --yes to run it anyway")

        record = {"name": action, "outcome": answer.outcome.value, "answer": answer.value, "why": answer.why}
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
    """Serve the admin actions as MCP tools for an agent."""
    from drillyard.health.causes.catalogue import CAUSES
    from drillyard.operators.session import OperatorSession
    from drillyard.output import console

    command, yard = begin_command("mcp", as_json=False)
    command.is_endless = True

    async def execute() -> int:
        with require_extra("mcp"):
            from drillyard.operators.transports.mcp import create_action_server, serve_http, serve_stdio
        async with yard.cluster(name).executor(policy) as executor:
            server = create_action_server(OperatorSession(executor, CAUSES))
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

    Open the printed URL in a browser, and press Ctrl-C to stop the server. During a drill, the server also stops
    after the trial ends.
    """
    from drillyard.output import console

    command, yard = begin_command("web", as_json=False)
    command.is_endless = True

    async def execute() -> int:
        with require_extra("web"):
            from drillyard.web.dashboard import serve_dashboard
        from drillyard.web.session import DashboardSession

        session = DashboardSession(yard.home, name, may_act=policy != "look")
        cluster = yard.cluster(name)
        async with cluster.executor(policy) as executor:
            await serve_dashboard(
                session, cluster, executor, port, lambda address: console.print_line(f"dashboard: {address}")
            )
        console.print_line("the trial is over, and its cluster has been removed")
        return 0

    return run_with_recovery(command, execute)
