"""Implementation of `contract.StrayProcesses`: local processes that occupy a member's port.

A record file in the cluster directory holds each process's PID and identity. The process exits when that file is
deleted, so it cannot outlive its cluster.
"""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import subprocess
import sys
from pathlib import Path

from drillyard.errors import RuntimeRefusal
from drillyard.model.member import DeployedMember
from drillyard.runtimes.plan_files import write_private
from drillyard.system.processes import identity, signal_if_same
from drillyard.system.waiting import CLOCK, Deadline, poll_until

TIMEOUT_S = 10.0
# Source code of the stray process, which forks to detach itself. The path of its record file is passed in the
# environment, because the operator in a trial can see command lines.
PROGRAM = """
import contextlib, os, socket, sys
listener, record = socket.socket(fileno=int(sys.argv[1])), os.environ["RECORD"]
if pid := os.fork():
    sys.exit(print(pid))
os.close(1)
listener.settimeout(1)
while os.path.exists(record):
    with contextlib.suppress(OSError):
        listener.accept()[0].close()
"""


class LocalStrayProcesses:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def _record_path(self, member: str) -> Path:
        return self._directory / f"listener-{member}.json"

    def _find_process(self, member: str) -> tuple[int, str] | None:
        try:
            pid, known = json.loads(self._record_path(member).read_text(encoding="utf-8"))
        except (OSError, ValueError):
            return None
        return (pid, known) if known and identity(pid) == known else None

    def pid_of(self, member: str) -> int | None:
        return process[0] if (process := self._find_process(member)) else None

    async def start(self, member: DeployedMember) -> None:
        if self._find_process(member.name) is None:
            try:
                await asyncio.to_thread(self._spawn, member)
            except (OSError, subprocess.SubprocessError) as error:
                raise RuntimeRefusal(f"cannot start a process that listens on {member.address}: {error}") from error

    def _spawn(self, member: DeployedMember) -> None:
        host, _, port = member.address.rpartition(":")
        record, family = self._record_path(member.name), socket.AF_INET6 if ":" in host else socket.AF_INET
        write_private(record, "")
        with socket.create_server((host.strip("[]"), int(port)), family=family) as listener:
            printed = subprocess.check_output(
                [sys.executable, "-I", "-S", "-c", PROGRAM, str(listener.fileno())],
                stdin=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={"RECORD": str(record)},
                pass_fds=[listener.fileno()],
                start_new_session=True,
                timeout=TIMEOUT_S,
            )
        write_private(record, json.dumps([int(printed), identity(int(printed))]))

    async def stop(self, member: str) -> None:
        async def has_ended() -> bool | None:
            return self._find_process(member) is None or None

        if process := self._find_process(member):
            signal_if_same(*process, signal.SIGKILL)
            await poll_until(has_ended, Deadline.after(CLOCK, TIMEOUT_S))
        self._record_path(member).unlink(missing_ok=True)
