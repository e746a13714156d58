"""The subprocess that runs a single campaign trial. The parent's side is in process.py.

The `TrialJob` arrives as the first line of stdin, so that `ps` does not reveal the drill. EOF on stdin cancels the
trial.

Each line on stdout is a JSON object. If an external operator is to connect, the first line has the session URL under
the key `address`. The last line has either the result files under `files` or an error under `refused`.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
import traceback
from contextlib import suppress
from typing import Any

from msgspec import json

from drillyard.campaigns.process import SERVED
from drillyard.campaigns.records import TrialJob
from drillyard.campaigns.trial import run_attempt
from drillyard.errors import DrillyardError, Misuse, OutOfDiskSpace
from drillyard.operators.external.harness import make_harness_operator

SHUTDOWN_TIMEOUT_S = 120  # time allowed for a cancelled trial to shut down its cluster


def _send(**message: Any) -> None:
    with suppress(ConnectionError):
        sys.stdout.buffer.write(json.encode(message) + b"\n")
        sys.stdout.buffer.flush()


async def _run(job: TrialJob) -> None:
    loop, has_left, operator = asyncio.get_running_loop(), asyncio.Event(), None
    if job.operator.run == SERVED:
        operator = make_harness_operator(job.operator.label, lambda address: _send(address=address), has_left)
    task = asyncio.create_task(run_attempt(job, operator))

    def follow_stdin() -> None:
        with suppress(RuntimeError):  # the event loop may already be closed
            with suppress(ConnectionError):
                for _ in sys.stdin.buffer:
                    loop.call_soon_threadsafe(has_left.set)
            signal.alarm(SHUTDOWN_TIMEOUT_S)
            loop.call_soon_threadsafe(task.cancel)

    threading.Thread(target=follow_stdin, daemon=True).start()
    loop.add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        _send(files=await task)
    except DrillyardError as error:
        _send(
            refused=[error.problem, error.fix],
            is_misuse=isinstance(error, Misuse),
            is_disk_full=isinstance(error, OutOfDiskSpace),
        )
    except asyncio.CancelledError:
        print("the trial was cancelled", file=sys.stderr)


def main() -> int:
    """Run the trial and return the exit code.

    The caller must exit with `os._exit`, because a normal shutdown would block on the stdin lock held by the reader
    thread.
    """
    code = 0
    try:
        if line := sys.stdin.buffer.readline():
            asyncio.run(_run(json.decode(line, type=TrialJob)))
    except Exception:
        traceback.print_exc()
        code = 1
    sys.stderr.flush()
    return code
