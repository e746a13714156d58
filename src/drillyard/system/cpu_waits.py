"""Measure the fraction of time that members spend waiting for a CPU, using Linux scheduler statistics.

A member's value comes from whichever of its threads has waited longest since sampling began. Nothing is measured if
the kernel lacks these statistics. Members in containers are not measured either, because they may run on another
machine.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from pathlib import Path

from drillyard.model.member import DeployedMember
from drillyard.system.waiting import Clock

MIN_SAMPLE_S = 1.0  # shorter samples are not meaningful


class CpuWaitSampler:
    def __init__(self, clock: Clock, members: Iterable[DeployedMember]) -> None:
        self._clock = clock
        self._members = tuple(member for member in members if member.pid and member.identity)
        self._began = clock.monotonic()
        self._before = {member.name: _read_thread_waits(member) for member in self._members}

    def wait_fractions(self) -> dict[str, float]:
        """Return the fraction of time (0 to 1) that each member spent waiting for a CPU."""
        took_s = self._clock.monotonic() - self._began
        if took_s < MIN_SAMPLE_S:
            return {}
        found = {}
        for member in self._members:
            before = self._before[member.name]
            longest_s = max(
                (s - before.get(thread, 0.0) for thread, s in _read_thread_waits(member).items()), default=0.0
            )
            found[member.name] = min(1.0, longest_s / took_s)
        return found


def _read_thread_waits(member: DeployedMember) -> dict[str, float]:
    """Return each thread's total run queue wait in seconds.

    The second field of /proc/PID/task/TID/schedstat holds this value in nanoseconds.
    """
    waited = {}
    for file in Path(f"/proc/{member.pid}/task").glob("*/schedstat"):
        with contextlib.suppress(OSError):  # the thread or process has exited
            waited[file.parent.name] = int(file.read_text().split()[1]) / 1e9
    return waited
