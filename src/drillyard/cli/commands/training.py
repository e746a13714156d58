"""`drillyard openenv`: serve drills to trainers."""

from __future__ import annotations

from typing import Any

import click

from drillyard.cli.commands.common import POSITIVE_DURATION, TIMEOUT, option, require_extra
from drillyard.cli.help_pages import DocumentedCommand


@click.command(cls=DocumentedCommand, examples=["openenv store-lost", "openenv oncall shift-1 --max-sessions 128"])
@click.argument("sources", metavar="DRILL...", nargs=-1, required=True)
@option(
    "--port",
    help="Port to listen on; 0 picks a free port.",
    metavar="PORT",
    default=8000,
    type=click.IntRange(0, 65535),
)
@option("--host", help="Address to listen on. There is no authentication.", metavar="ADDRESS", default="127.0.0.1")
@option(
    "--max-sessions",
    help="Reject sessions beyond this number. Each takes about 100 MB.",
    metavar="N",
    default=64,
    type=click.IntRange(1, 10_000),
)
@option(
    "--idle-timeout",
    "idle_s",
    help="Close a session whose client sends nothing for this long.",
    metavar="DURATION",
    default="30m",
    type=POSITIVE_DURATION,
)
@option("--max-steps", help="End and grade an episode after this many steps.", metavar="N", type=click.IntRange(min=1))
@option(
    "--grade",
    help="What to grade. `outcome` requires no diagnosis or resolution.",
    metavar="full|outcome",
    default="full",
)
@option(
    "--time-limit",
    "time_limit_s",
    help="Time limit for the agent, in virtual time (default: 20m).",
    metavar="DURATION",
    type=TIMEOUT,
)
@option(
    "--calls",
    "max_calls",
    help="Maximum number of actions the agent may call (500 in the oncall suite).",
    metavar="N",
    type=click.IntRange(min=1),
)
def openenv(
    sources: tuple[str, ...],
    host: str,
    port: int,
    max_sessions: int,
    idle_s: float,
    max_steps: int | None,
    **options: Any,
) -> int:
    """Serve drills to a trainer as an OpenEnv environment.

    Each DRILL is a drill's name, a drill file, a suite or a folder of drills. A client chooses among them with
    `reset(seed=1, drill="store-lost")`. Episodes run on virtual time. Press Ctrl-C to stop the server.
    """
    from drillyard.cli.runner import CommandRun, run
    from drillyard.output import console

    async def execute() -> int:
        with require_extra("openenv"):
            from drillyard.integrations.openenv.server import ServerLimits, serve
        from drillyard.campaigns.process import warm_up
        from drillyard.integrations.openenv.served_drills import ServedDrills

        drills = ServedDrills(sources, console.print_stderr, **options)
        warm_up()
        await serve(
            drills,
            ServerLimits(max_sessions, idle_s, max_steps),
            (host, port),
            lambda url: console.print_line(f"OpenEnv server: {url}"),
            console.print_stderr,
        )
        return 0

    return run(CommandRun("openenv", is_json=False, is_endless=True), execute)
