"""A small process that cleans up if `drillyard run` is killed: it ends the command and removes the cluster.

Usage: `python -P -m drillyard.cli.run_command.watchdog HOME CLUSTER`

`run` holds the other end of stdin. A line with the command's PID arrives there, and then DONE once `run` has cleaned
up by itself. The keeper would stop local members without this process, but their data, containers and the command
would remain. The API is imported only if there is something to clean up, so that the watchdog does not slow the start.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from drillyard.system.processes import identity

DONE = "done"
REMOVAL_TIMEOUT_S = 60.0
RETRY_S = 0.2


@contextlib.contextmanager
def watchdog(home: Path, cluster: str) -> Iterator[Callable[[], None]]:
    """Run a watchdog during the block.

    Yields a function for the command's process to call before exec, so that the command is never unwatched.
    """
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", __name__, str(home), cluster],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,  # reaches EOF when the watchdog exits
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )

    def watch_this_process() -> None:
        assert process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            os.write(process.stdin.fileno(), b"%d\n" % os.getpid())

    try:
        yield watch_this_process
    finally:
        process.communicate(f"{DONE}\n".encode())


def main(home: Path, cluster: str) -> None:
    pid, known = 0, None
    for line in sys.stdin:
        if line.strip() == DONE:
            return
        pid = int(line)
        known = identity(pid)
    if known is not None:
        from drillyard.system.process_tree import end_process_tree

        end_process_tree(pid, known, signal.SIGTERM)
    _remove_cluster(home, cluster)


def _remove_cluster(home: Path, cluster: str) -> None:
    """Retry, because the kernel may close our pipe before it releases the locks of the killed process."""
    import asyncio

    from drillyard.api import Yard
    from drillyard.runtimes import owners
    from drillyard.runtimes.home import Home

    owner_file = Home(home).directory(cluster) / owners.FILE  # absent unless the cluster is temporary
    deadline = time.monotonic() + REMOVAL_TIMEOUT_S
    while owner_file.exists() and time.monotonic() < deadline:
        time.sleep(RETRY_S)
        asyncio.run(Yard(home).down_orphans())


if __name__ == "__main__" and os.fork() == 0:  # daemonise, to survive a CI runner that kills a whole process tree
    main(Path(sys.argv[1]), sys.argv[2])
