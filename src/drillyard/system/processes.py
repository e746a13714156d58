"""Identify and signal processes safely despite PID reuse.

A process is identified by its PID and its start time (`identity`). Signalling by PID alone is safe only for a child
process that the caller has not yet reaped. These functions keep no state and never wait for a process to exit.

The keeper (a cluster's supervisor process) imports this module. To save memory in the keeper, import only a few
standard library modules here.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path

IS_LINUX = sys.platform == "linux"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)  # signals that ask a Drillyard process to shut down


def identity(pid: int) -> str | None:
    """Return a token that distinguishes the process from later processes with the same PID.

    Return None if the process does not exist or is a zombie.
    """
    if pid <= 0:
        return None
    if not IS_LINUX:
        return _identity_by_ps(pid)
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()[:8]  # the start time is relative to boot
    except (FileNotFoundError, ProcessLookupError):
        return None
    after_name = text[text.rindex(b")") + 2 :].split()  # the process name may contain spaces and parentheses
    state, start_ticks = after_name[0], after_name[19].decode()
    return None if state in (b"Z", b"X") else f"{boot}-{start_ticks}"


def _identity_by_ps(pid: int) -> str | None:
    import subprocess  # costs 0.5 MB of memory, and is needed only on systems without /proc

    command = ["/bin/ps", "-o", "state=,lstart=", "-p", str(pid)]
    line = subprocess.run(command, capture_output=True, text=True, env={"LC_ALL": "C"}, check=False).stdout.strip()
    state, _, start = line.partition(" ")
    return None if not line or state.startswith("Z") else start.strip().replace(" ", "_")


def signal_if_same(pid: int, known: str, number: int) -> bool:
    """Send signal `number` if `identity(pid)` still equals `known`. Return True if the signal was sent."""
    handle = _open_pidfd(pid)  # a pidfd keeps referring to the same process even if the PID is reused
    try:
        if identity(pid) != known:
            return False
        if handle is None:
            os.kill(pid, number)
        else:
            signal.pidfd_send_signal(handle, number)
    except ProcessLookupError:
        return False
    finally:
        if handle is not None:
            os.close(handle)
    return True


def _open_pidfd(pid: int) -> int | None:
    if not hasattr(os, "pidfd_open"):
        return None
    try:
        return os.pidfd_open(pid)
    except OSError:  # the process has exited, or the kernel lacks pidfd; rely on the identity check
        return None


def kill_group(pid: int) -> None:
    """Kill any processes that remain in a child's process group."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


def ignore_hangup() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
