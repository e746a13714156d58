"""Tells a signal that was sent to our whole process group from one that was sent to this process alone.

A terminal's Ctrl-C has already reached the command and must not be repeated, whereas `kill PID` has to be passed on.
The signal itself does not say which it is, so an idle shell waits in the group, and exits if it gets a signal too.
"""

from __future__ import annotations

import os
import subprocess

_ECHO_UNTIL_SIGNALLED = "trap exit INT QUIT TERM HUP; while read -r line; do echo; done"


class GroupSignalWitness:
    def __init__(self) -> None:
        self._shell = _start_shell()

    def has_also_reached(self, pid: int) -> bool:
        """True if our process group was signalled since the last call, and the process `pid` belongs to it."""
        answer, _ = self._shell.communicate(b"\n")  # a shell runs a pending trap before its next command
        self._shell = _start_shell()
        try:
            return not answer and os.getpgid(pid) == os.getpgrp()
        except ProcessLookupError:
            return True

    def close(self) -> None:
        self._shell.communicate()


def _start_shell() -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        ["/bin/sh", "-c", _ECHO_UNTIL_SIGNALLED],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
