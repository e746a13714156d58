"""Start a real server behind a relay: `python -m drillyard.emulator.relayed SOCKET HOST INNER_HOST PORTS SERVER ...`.

This process becomes the server and keeps its pid. Its child is the relay (host/relay.py), which ends with the server:
the server inherits one end of a pipe, and the relay waits at the other.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

NOT_STARTED = 127


def main(control: str, host: str, inner_host: str, ports: str, *server: str) -> None:
    lifeline, held = os.pipe()
    if os.fork() == 0:
        os.close(held)
        from drillyard.emulator.host.relay import run  # the server does not wait for the imports

        run(Path(control), host, inner_host, [int(port) for port in ports.split(",")], lifeline)
        return
    os.set_inheritable(held, True)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the server would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(server[0], server)  # noqa: S606
    except OSError as error:
        sys.stderr.write(f"cannot run {server[0]}: {error}\n")
        sys.exit(NOT_STARTED)


if __name__ == "__main__":
    main(*sys.argv[1:])
