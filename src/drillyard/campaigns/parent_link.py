"""A trial subprocess's connection to its parent, whose side is in process.py.

Both send JSON, one message per line. The job is the parent's first message rather than an argument, so that `ps` does
not reveal the drill. The end of the input cancels the trial. An error is sent under the key `refused`.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from msgspec import json

from drillyard.errors import DrillyardError, Misuse, OutOfDiskSpace

SHUTDOWN_TIMEOUT_S = 120  # time allowed for a cancelled trial to shut down its cluster


def send(**message: Any) -> None:
    with suppress(ConnectionError):
        sys.stdout.buffer.write(json.encode(message) + b"\n")
        sys.stdout.buffer.flush()


def follow(on_line: Callable[[bytes], object], on_cancel: Callable[[], object]) -> None:
    """Pass the parent's messages to `on_line`. Call `on_cancel` after the last one, or on SIGTERM."""
    loop = asyncio.get_running_loop()

    def read() -> None:
        with suppress(RuntimeError):  # the event loop may already be closed
            with suppress(ConnectionError):
                for line in sys.stdin.buffer:
                    if line.endswith(b"\n"):  # or else the parent died while it was writing
                        loop.call_soon_threadsafe(on_line, line)
            signal.alarm(SHUTDOWN_TIMEOUT_S)
            loop.call_soon_threadsafe(on_cancel)

    threading.Thread(target=read, daemon=True).start()
    loop.add_signal_handler(signal.SIGTERM, on_cancel)


def run_child(run: Callable[[bytes], Coroutine[Any, Any, None]]) -> int:
    """Call `run` with the job, and return the exit code.

    The caller must exit with `os._exit`, because a normal shutdown would block on the stdin lock held by the reader
    thread.
    """
    code = 0
    try:
        if line := sys.stdin.buffer.readline():
            asyncio.run(run(line))
    except DrillyardError as error:
        kind = {"is_misuse": isinstance(error, Misuse), "is_disk_full": isinstance(error, OutOfDiskSpace)}
        send(refused=[error.problem, error.fix], **kind)
    except asyncio.CancelledError:
        print("the trial was cancelled", file=sys.stderr)
    except Exception:
        traceback.print_exc()
        code = 1
    sys.stderr.flush()
    return code
