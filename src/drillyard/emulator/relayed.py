"""Start a real server behind a relay, the process that injects network faults and slow disks (see host/relay.py).

    python -m drillyard.emulator.relayed SOCKET HOST INNER_HOST PORTS SERVER ...

This process forks the relay and then execs the server, so the server keeps this pid. The server inherits the write
end of a pipe, and the relay exits when that pipe is closed. Both inherit the filter that intercepts fsync, and only
the relay keeps its listener.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

from drillyard.emulator.host import sync_filter

NOT_STARTED = 127


def main(control: str, host: str, inner_host: str, ports: str, *server: str) -> None:
    sync_listener: int | sync_filter.FilterUnavailable
    try:
        sync_listener = sync_filter.install()
    except sync_filter.FilterUnavailable as obstacle:  # network faults still work
        sync_listener = obstacle
    lifeline, held = os.pipe()
    if os.fork() == 0:
        os.close(held)
        # imported after the fork, so that it does not delay the server
        from drillyard.emulator.host.relay import run

        run(Path(control), host, inner_host, [int(port) for port in ports.split(",")], lifeline, sync_listener)
        return
    os.set_inheritable(held, True)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these signals, which the server would inherit
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(server[0], server)  # noqa: S606
    except OSError as error:
        sys.stderr.write(f"cannot run {server[0]}: {error}\n")
        sys.exit(NOT_STARTED)


if __name__ == "__main__":
    main(*sys.argv[1:])
