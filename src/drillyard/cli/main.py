"""The CLI entry point. Commands only call the Python API and format its results as text or JSON.

Results go to stdout and errors to stderr. With `--json`, stdout holds exactly one document, or one per line for
streaming commands such as `logs -f`. Every command returns a code from `cli/exit_codes.py`. To keep startup fast, the
modules in `cli/commands` are imported on demand.
"""

from __future__ import annotations

import io
import os
import sys
from itertools import takewhile
from typing import Any, NoReturn

try:
    import click

    from drillyard import __version__
    from drillyard.cli.commands import COMMAND_GROUPS, COMMANDS, SELF_TESTS, load_command
    from drillyard.cli.help_pages import DocumentedGroup, HelpSection, UnknownCommand
except KeyboardInterrupt:  # Ctrl-C during the imports should not print a traceback
    raise SystemExit(130) from None

EXIT_CODES = {
    "0": "success",
    "1": "a bug in Drillyard",
    "2": "invalid input",
    "3": "the cluster or command could not start",
    "4": "the cluster is not healthy, data was lost, or a trial was invalid",
    "5": "a member exited while the command was waiting",
    "6": "processes, containers or ports remained after `down`",
    "7": "a third-party program failed a conformance check",
    "8": "the operator failed a drill",
    "130": "interrupted (Ctrl-C)",
    "143": "terminated (SIGTERM)",
}


class LazyCommandGroup(DocumentedGroup):
    """The top-level command group, which imports each command on demand."""

    def commands_by_heading(self) -> dict[str, dict[str, str]]:
        return COMMAND_GROUPS

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return load_command(cmd_name) if cmd_name in COMMANDS else None


@click.group(
    cls=LazyCommandGroup,
    name="drillyard",
    help="Start a TiKV cluster on one machine, inject faults, and run incident drills that grade the agent or person "
    "on call.\n\nA member is one PD or TiKV server, such as pd0 or tikv1. An operator is the agent, program or person "
    "that a drill tests. Add --help to any command for details.",
    sections=lambda: [
        HelpSection("Exit codes", rows=EXIT_CODES),
        HelpSection("For contributors", f"The commands {' and '.join(SELF_TESTS)} test Drillyard's own emulator."),
    ],
    examples=["up", "kill tikv1 --measure", "down --delete-data", "drill run store-lost --operator human"],
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 80, "show_default": True},
)
@click.version_option(__version__, message=f"%(prog)s %(version)s, Python {sys.version.split()[0]}")
def app() -> None:
    pass


def main() -> None:
    """Run the CLI and exit. Usage errors are reported here, and all other errors in `cli.runner`."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # logs may contain characters the terminal cannot encode
    try:
        code = app(prog_name=os.environ.get("DRILLYARD_CALLED_AS") or "drillyard", standalone_mode=False)
    except click.ClickException as error:
        code = _report_usage_error(error)
    except (click.Abort, KeyboardInterrupt):
        code = 130
    _flush_and_exit(code or 0)


def _flush_and_exit(code: int) -> NoReturn:
    """Flush the output and exit, skipping interpreter shutdown, which takes a sixth of a command's run time."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except OSError:  # for example a broken pipe; exit normally so that the interpreter reports it
        sys.exit(code)
    os._exit(code)


def _report_usage_error(error: Any) -> int:
    """Report a usage error and return the exit code. A group called without arguments prints its help and succeeds."""
    if type(error).__name__ == "NoArgsIsHelpError":
        print(error.format_message())
        return 0
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "drillyard"
    fix = _usage_hint(error, path)
    if "--json" in takewhile(lambda word: word != "--", sys.argv[1:]):  # later words belong to the command of `run`
        import json

        from drillyard.output.json_output import envelope

        error_record = {"kind": "bad-input", "text": error.format_message(), "mend": fix}
        command = (context.info_name or "") if context is not None and context.parent is not None else "drillyard"
        print(json.dumps(envelope(command, 2, error=error_record)))
    else:
        print(f"error: {error.format_message()}\n  fix: {fix}", file=sys.stderr)
    return 2


def _usage_hint(error: click.ClickException, path: str) -> str:
    """Return the advice to print with a usage error."""
    see_help = f"see {path} --help"
    if isinstance(error, UnknownCommand) and error.ctx is not None:
        from drillyard.cli.suggestions import suggest_command

        return suggest_command(error.ctx, error.words) or see_help
    if _has_number_after_wait(sys.argv[1:]):
        return f"set the time limit with --timeout DURATION; {see_help}"
    if _has_unquoted_operator(sys.argv[1:]):
        return f"quote the operator's whole command, as in --operator 'exec:python3 agent.py'; {see_help}"
    return see_help


def _has_unquoted_operator(words: list[str]) -> bool:
    """True if the shell seems to have split an operator's command, as in `--operator exec:python3 agent.py`."""
    words = [part for word in words for part in (word.split("=", 1) if word.startswith("--operator=") else [word])]
    return any(
        option == "--operator" and " " not in value and not following.startswith("-") and "." in following
        for option, value, following in zip(words, words[1:], words[2:], strict=False)
    )


def _has_number_after_wait(words: list[str]) -> bool:
    """True if the `--wait` flag was given a number, as in `--wait 3`, which is a common mistake."""
    for word, following in zip(words, [*words[1:], ""], strict=True):
        option, _, value = word.partition("=")
        if option == "--wait":
            return (value or following).replace(".", "", 1).isdigit()
    return False
