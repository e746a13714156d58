"""Runs a CLI command in an event loop, handles signals, and reports the result or error.

Users never see a traceback. Expected errors are printed with a suggested fix. Ctrl-C or SIGTERM cancels the command,
waits for the evidence bundle to be saved, and prints its path. Unexpected exceptions are reported as bugs, with the
traceback written to a file. With --json, stdout holds exactly one document, even after an error.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from drillyard.cli import exit_codes
from drillyard.errors import DrillyardError, Misuse, NotServed
from drillyard.health.causes.cause import NO_DATA_LOST, Cause
from drillyard.health.report import Problem, ReportOutcome, cause_record
from drillyard.model.topology import TopologyError
from drillyard.output import console, json_output

READER_POLL_S = 0.2


@dataclass(slots=True)
class CommandRun:
    """One invocation of a command, with its output settings."""

    name: str
    is_json: bool
    is_long: bool = False  # runs long enough to show progress
    has_picture: bool = True  # progress can be drawn as a table of members and health checks
    is_endless: bool = False  # runs until it is interrupted
    began: float = field(default_factory=time.time)
    listener: console.PlainTextListener = field(init=False)

    def __post_init__(self) -> None:
        if self.is_json or not self.is_long:
            self.listener = console.QuietListener(self.began)
        elif self.has_picture and sys.stdout.isatty():
            self.listener = console.LiveTableListener(self.began)
        else:
            self.listener = console.PlainTextListener(self.began)

    def report_result(
        self, exit_code: int, show: Callable[[], object], trouble: Problem | None = None, /, **parts: Any
    ) -> int:
        """Print the result and return `exit_code`.

        In JSON mode, print a document made of `parts`, with `trouble` as its error. Otherwise call `show`.
        """
        self.listener.stop()
        if trouble is not None:
            parts["error"] = json_output.problem_to_json(trouble)
        if self.is_json:
            console.print_line(json.dumps(json_output.envelope(self.name, exit_code, **parts)))
        else:
            show()
        return exit_code

    def report_error(self, exit_code: int, kind: str, error: DrillyardError) -> int:
        """Print an error with its fix and the path of any saved evidence, and return `exit_code`."""
        error_record = json_output.error_to_json(kind, error.problem, error.fix)
        if error.cause:
            error_record["cause"] = cause_record(Cause(error.cause, error.problem, NO_DATA_LOST, error.fix))
        if self.listener.trouble is not None:
            error_record["evidence"] = self.listener.trouble.evidence

        def print_as_text() -> None:
            console.print_stderr(f"error: {error.problem}")
            for name, text in (("cause", error.cause), ("fix", error.fix), ("evidence", error_record.get("evidence"))):
                if text:
                    console.print_stderr(f"  {name}: {console.with_program_name(text)}")

        return self.report_result(exit_code, print_as_text, error=error_record)


def run(command: CommandRun, work: Callable[[], Awaitable[int]]) -> int:
    """Run `work` and return its exit code, converting exceptions and signals into error reports."""
    stopped_by: list[int] = []

    async def run_with_sigterm_handler() -> int:
        task = asyncio.current_task()
        assert task is not None

        def terminate() -> None:
            stopped_by.append(signal.SIGTERM)
            task.cancel()

        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminate)
        return await work()

    try:
        return asyncio.run(run_with_sigterm_handler())
    except (KeyboardInterrupt, asyncio.CancelledError):
        return _report_interruption(command, exit_codes.TERMINATED if stopped_by else exit_codes.INTERRUPTED)
    except (Misuse, TopologyError) as error:
        return command.report_error(exit_codes.BAD_INPUT, "bad-input", error)
    except NotServed as error:
        return command.report_error(exit_codes.NOT_READY, ReportOutcome.NOT_READY.value, error)
    except DrillyardError as error:
        return command.report_error(exit_codes.COULD_NOT_START, ReportOutcome.COULD_NOT_START.value, error)
    except OSError as error:
        wrong = f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror or error)
        fix = "check that the Drillyard home directory (DRILLYARD_HOME) is writable and has free space"
        return command.report_error(
            exit_codes.COULD_NOT_START, ReportOutcome.COULD_NOT_START.value, DrillyardError(wrong, fix)
        )
    except Exception as error:
        return _report_internal_error(command, error)


async def run_until_stdout_closes(work: Coroutine[Any, Any, None]) -> None:
    """Run `work` until it finishes, or until the process that reads stdout closes the pipe.

    The pipe is polled, so a closed pipe is detected even while nothing is being printed.
    """
    working = asyncio.ensure_future(work)
    try:
        while not working.done() and console.has_stdout_reader():
            await asyncio.wait([working], timeout=READER_POLL_S)
        if working.done():
            working.result()
    finally:
        working.cancel()


def _report_interruption(command: CommandRun, exit_code: int) -> int:
    problem = command.listener.trouble
    if command.is_endless:
        return exit_code
    if problem is None:
        return command.report_error(exit_code, ReportOutcome.INTERRUPTED.value, DrillyardError("interrupted"))
    return command.report_result(exit_code, lambda: console.show_problem(problem), problem)


def _report_internal_error(command: CommandRun, error: Exception) -> int:
    handle, path = tempfile.mkstemp(prefix="drillyard-fault-", suffix=".txt")
    with os.fdopen(handle, "w") as file:
        file.write(f"command: {command.name}\n\n{''.join(traceback.format_exception(error))}")
    wrong = f"this is a bug in Drillyard: {type(error).__name__}: {error}"
    return command.report_error(
        exit_codes.INTERNAL_ERROR, "fault", DrillyardError(wrong, f"please report it and attach {Path(path)}")
    )
