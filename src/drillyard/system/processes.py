"""Processes by what identifies them.

Rules: a process is a pid *and* its start (`identity`), because pids come round again; nothing is signalled by pid
alone unless the caller is its parent and has not reaped it. Standard library only, and little of it: the keeper lives
on this. It does not wait for anything and keeps no record.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path

IS_LINUX = sys.platform == "linux"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)  # by which a process of ours is asked to end


def identity(pid: int) -> str | None:
    """A value that differs between this process and a later one with its pid; None when it is gone, or a zombie."""
    if pid <= 0:
        return None
    if not IS_LINUX:
        return _identity_by_ps(pid)
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()[:8]  # ticks are counted from the boot
    except (FileNotFoundError, ProcessLookupError):
        return None
    after_name = text[text.rindex(b")") + 2 :].split()  # the name may hold blanks and parentheses
    state, start_ticks = after_name[0], after_name[19].decode()
    return None if state in (b"Z", b"X") else f"{boot}-{start_ticks}"


def _identity_by_ps(pid: int) -> str | None:
    import subprocess  # only where there is no /proc: it costs half a megabyte

    command = ["/bin/ps", "-o", "state=,lstart=", "-p", str(pid)]
    line = subprocess.run(command, capture_output=True, text=True, env={"LC_ALL": "C"}, check=False).stdout.strip()
    state, _, start = line.partition(" ")
    return None if not line or state.startswith("Z") else start.strip().replace(" ", "_")


def signal_if_same(pid: int, known: str, number: int) -> bool:
    """Send the signal if `pid` is still the process that was known; say whether it was sent."""
    handle = _open_handle(pid)  # from here on the handle cannot come to mean another process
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


def _open_handle(pid: int) -> int | None:
    if not hasattr(os, "pidfd_open"):
        return None
    try:
        return os.pidfd_open(pid)
    except OSError:  # gone, or a kernel without it: the check of the identity decides
        return None


def kill_group(pid: int) -> None:
    """Kill what is left of the process group of our own child."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


def ignore_hangup() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
