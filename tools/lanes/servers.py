"""Counts the PD and TiKV servers that tests start.

Tests start servers in many ways: directly, through a keeper, or from a script of an earlier release. So they are
counted from outside, in the process table. A server is identified by its data directory, so restarts do not count
and the total does not depend on timing.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

INTERVAL_S = 0.1  # less than a server needs to start
# Stand-ins for servers do not count: they cost little, and can exit before they are seen.
SERVER = re.compile(r"drillyard\.emulator\.|\b(pd|tikv)-server")


def data_directory(command: Sequence[str]) -> Path | None:
    """The data directory in a server's command line, or None if the command is not a server."""
    if not any(SERVER.search(word) for word in command):
        return None
    for word, following in zip(command, [*command[1:], ""], strict=False):
        option, equals, value = word.partition("=")
        if option == "--data-dir":
            return Path(value if equals else following)
    return None


@contextmanager
def counting_servers(folder: Path) -> Iterator[set[Path]]:
    """Collect the data directories under `folder` that new processes use while the block runs."""
    found: set[Path] = set()
    older = set(psutil.pids())
    done = threading.Event()

    def watch() -> None:
        while not done.wait(INTERVAL_S):
            running = set(psutil.pids())
            older.intersection_update(running)  # a pid can be used again
            for pid in running - older:
                with suppress(psutil.Error):
                    directory = data_directory(psutil.Process(pid).cmdline())
                    if directory is not None and directory.is_relative_to(folder):
                        found.add(directory.relative_to(folder))

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield found
    finally:
        done.set()
        watcher.join()
