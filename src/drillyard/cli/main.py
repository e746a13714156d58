"""The command line. It translates words into calls of the Python API and records into text or JSON, nothing more.

Rules: results go to stdout and errors to stderr; `--json` puts exactly one document on stdout (`logs -f`: one a line);
every way to end has its documented exit code (`cli/exit_codes.py`), which a command returns. The commands are in
`faces/commands`; imported at the start are Click and the table of their names, so that help comes at once.
"""

from __future__ import annotations

import io
import os
import sys
from typing import Any, NoReturn

try:
    import click

    from drillyard import __version__
    from drillyard.cli.commands import COMMANDS, command_of
except KeyboardInterrupt:  # somebody changed their mind at once: no traceback
    raise SystemExit(130) from None

EXIT_CODES = """Exit codes: 0 done; 1 a bug in drillyard; 2 bad input; 3 could not start; 4 not ready (in time); 5 a
member ended during the wait; 6 something is left after down; 7 a third-party program failed a check; 8 an operator did
not pass a drill; 130 interrupted; 143 terminated."""


class Commands(click.Group):
    """The commands of the table, each from its module when it is asked for."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return command_of(cmd_name) if cmd_name in COMMANDS else None


@click.group(
    cls=Commands,
    name="drillyard",
    help="A TiKV cluster on one machine, started with one command.",
    epilog=EXIT_CODES,
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 80, "show_default": True},
)
@click.version_option(__version__, message=f"%(prog)s %(version)s, Python {sys.version.split()[0]}")
def app() -> None:
    pass


def main() -> None:
    """The entry point. Misuse of the command line itself is reported here; everything else by the runner."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # logs may hold what the terminal cannot show
    try:
        code = app(prog_name=os.environ.get("DRILLYARD_CALLED_AS") or "drillyard", standalone_mode=False)
    except click.ClickException as error:
        code = _misused(error)
    except (click.Abort, KeyboardInterrupt):
        code = 130
    _leave(code or 0)


def _leave(code: int) -> NoReturn:
    """Ends the process without the interpreter's own cleaning up, a sixth of what a command costs."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except OSError:  # nobody takes the output: the interpreter reports that in its own way
        sys.exit(code)
    os._exit(code)


def _misused(error: Any) -> int:
    """Report a command line that cannot be read; a bare command asks for its help, which is no error."""
    if type(error).__name__ == "NoArgsIsHelpError":
        print(error.format_message())
        return 0
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "drillyard"
    fix = _fix(path)
    if "--json" in sys.argv[1:]:
        import json

        error_record = {"kind": "bad-input", "text": error.format_message(), "mend": fix}
        command = (context.info_name or "") if context is not None and context.parent is not None else "drillyard"
        print(json.dumps({"format": 1, "command": command, "ok": False, "exit_code": 2, "error": error_record}))
    else:
        print(f"error: {error.format_message()}\n  fix: {fix}", file=sys.stderr)
    return 2


def _fix(path: str) -> str:
    """The fix for a command line that cannot be read."""
    hint = "say how long with --timeout DURATION; " if _gives_wait_a_length(sys.argv[1:]) else ""
    return f"{hint}see {path} --help"


def _gives_wait_a_length(words: list[str]) -> bool:
    """Whether somebody wrote `--wait 3`: a likely guess."""
    for word, following in zip(words, [*words[1:], ""], strict=True):
        option, _, value = word.partition("=")
        if option == "--wait":
            return (value or following).replace(".", "", 1).isdigit()
    return False
