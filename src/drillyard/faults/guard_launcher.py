"""Start the fault guard process, and check whether it is running and which release it belongs to."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from drillyard.faults.fault import FaultFailed
from drillyard.faults.ledger import Owner
from drillyard.system import environment, markers, release
from drillyard.system.locks import is_held
from drillyard.system.processes import identity

LOCK_FILE, LOG_FILE = "guard.lock", "guard.log"
START_TIMEOUT_S = 30.0


def is_alive(owner: Owner) -> bool:
    return identity(owner.pid) == owner.identity


def is_guard_running(home: Path) -> bool:
    """True if a fault guard is running, that is, if its lock file is locked. A marker stands in on virtual time."""
    return markers.exists(home / LOCK_FILE) if environment.current().is_virtual else is_held(home / LOCK_FILE)


def write_guard_identity(lock: int) -> None:
    """Write the guard's PID, process identity and release to its lock file. Called by the guard at startup."""
    os.ftruncate(lock, 0)
    os.pwrite(lock, f"{os.getpid()} {identity(os.getpid())} {release.guard_checksum()}".encode(), 0)


def is_guard_from_other_release(home: Path) -> bool:
    """True if the running fault guard belongs to a different Drillyard release.

    A guard writes its release to its lock file. Old releases leave the file empty, which also counts as different.
    """
    if not is_guard_running(home):
        return False
    match (home / LOCK_FILE).read_text(errors="replace").split():
        case [pid, known, announced] if pid.isdecimal():
            return not is_alive(Owner(int(pid), known)) or announced != release.guard_checksum()
    return True


def launch(home: Path) -> None:
    """Start a fault guard unless one is already running, and block until the guard holds its lock."""
    log = os.open(home / LOG_FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    argv = [sys.executable, "-P", "-m", "drillyard.faults.guard", str(home)]
    try:
        starter = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    finally:
        os.close(log)
    try:
        code = starter.wait(START_TIMEOUT_S)  # the launcher forks the guard and then exits
    except subprocess.TimeoutExpired:
        starter.kill()
        code = starter.wait()
    if code:
        raise FaultFailed(f"the fault guard did not start: {last_log_line(home)}", f"see {home / LOG_FILE}")


def last_log_line(home: Path) -> str:
    lines = (home / LOG_FILE).read_text(errors="replace").strip().splitlines()[-1:]
    return lines[0] if lines else "its log is empty"
