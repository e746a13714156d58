"""`drillyard practice`: be on call yourself, in a browser."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from drillyard.cli.commands.common import TIMEOUT, begin_command, option, run_with_recovery
from drillyard.cli.help_pages import DocumentedCommand

if TYPE_CHECKING:
    from pathlib import Path


@click.command(
    cls=DocumentedCommand,
    examples=["practice", "practice --group slow-requests", "practice --suite ./incidents", "practice --list"],
)
@click.argument("drill", metavar="[DRILL]", default="")
@option("--suite", help="Pick drills from this built-in suite or folder of drill files.", metavar="SUITE")
@option("--group", help="Pick drills from this group. --list shows the groups.", metavar="GROUP", default="")
@option("--difficulty", help="Pick drills of this difficulty.", metavar="easy|medium|hard", default="")
@option("--guided", help="Start with the guided drill, even if you have passed drills before.")
@option("--list", "is_list", help="List the groups and drills, and what you have passed.")
@option("--seed", help="Random seed of the first trial.", metavar="N", type=click.IntRange(min=0))
@option("--time-limit", "time_limit_s", help="Time limit per drill.", metavar="DURATION", type=TIMEOUT, default="20m")
@option("--no-browser", help="Only print the dashboard's URL.")
@option("--port", help="Loopback port; 0 picks a free port.", metavar="PORT", default=0, type=click.IntRange(0, 65535))
@option("--name", "-n", help="Cluster name.", metavar="NAME", default="practice")
def practice(drill: str, group: str, difficulty: str, guided: bool, **wanted: Any) -> int:
    """Practise being on call, in your browser.

    This starts a drill, opens its dashboard and ends on your graded report, where you can start the next drill. The
    first drill is guided. After that, you get the easiest drills that you have not passed. Press Ctrl-C to stop.
    """
    if bool(drill) + bool(group or difficulty) + guided > 1:
        raise click.UsageError("choose one of: DRILL, --guided, or --group and --difficulty")
    from drillyard.drills import catalogue
    from drillyard.output import console
    from drillyard.practice.selection import Choice

    command, yard = begin_command("practice", as_json=False)
    command.is_endless = True

    def on_ready(address: str) -> None:
        console.print_line(f"dashboard: {address}")
        console.print_line("Press Ctrl-C to stop practising.")
        if not wanted["no_browser"]:
            _open_browser(address)

    async def execute() -> int:
        catalogue.names(wanted["suite"], console.print_stderr)  # reports the files that are skipped
        if wanted["is_list"]:
            _print_progress(yard.home, wanted["suite"])
            return 0
        from drillyard.web.practice import Practice

        rounds = Practice(yard, wanted["name"], wanted["time_limit_s"], console.print_line, wanted["suite"])
        await rounds.serve(Choice(drill, group, difficulty), wanted["seed"], wanted["port"], on_ready, is_guided=guided)
        return 0

    return run_with_recovery(command, execute)


def _open_browser(address: str) -> None:
    """Open the page in the background. Without TERM, `webbrowser` does not fall back to a text-mode browser."""
    import os
    import subprocess
    import sys

    variables = {name: value for name, value in os.environ.items() if name != "TERM"}
    quiet: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.Popen(
        [sys.executable, "-I", "-m", "webbrowser", address], env=variables, start_new_session=True, **quiet
    )


def _print_progress(home: Path, suite: str | None) -> None:
    from drillyard.model.plurals import format_count
    from drillyard.output import console
    from drillyard.practice.progress import read_progress
    from drillyard.practice.selection import exercises, group_titles

    passed = read_progress(home)
    drills = exercises(suite)
    for group, title in group_titles(drills).items():
        console.print_line(f"{group}: {title}")
        for one in drills:
            if one.group == group:
                best = passed.get(one.progress_key)
                result = f"passed, score {best.score:.2f}, {format_count(best.hints, 'hint')}" if best else ""
                console.print_line(f"  {one.name:<20} {one.difficulty:<7} {result}".rstrip())
