"""How much of the time members wanted to run and had no CPU, by the kernel's count for each thread (Linux).

Rules: a member's share is that of the thread that waited most, since the first sample. Where the kernel does not count,
and for containers, whose processes may be another machine's, there is none.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from pathlib import Path

from drillyard.model.member import DeployedMember
from drillyard.system.waiting import Clock

SHORTEST_S = 1.0  # less says nothing


class CpuWaits:
    def __init__(self, clock: Clock, members: Iterable[DeployedMember]) -> None:
        self._clock = clock
        self._members = tuple(member for member in members if member.pid and member.identity)
        self._began = clock.monotonic()
        self._before = {member.name: _waited_s(member) for member in self._members}

    def shares(self) -> dict[str, float]:
        """By member, from 0 to 1."""
        took_s = self._clock.monotonic() - self._began
        if took_s < SHORTEST_S:
            return {}
        found = {}
        for member in self._members:
            before = self._before[member.name]
            longest_s = max((s - before.get(thread, 0.0) for thread, s in _waited_s(member).items()), default=0.0)
            found[member.name] = min(1.0, longest_s / took_s)
        return found


def _waited_s(member: DeployedMember) -> dict[str, float]:
    """By thread: /proc/PID/task/TID/schedstat has the nanoseconds on a CPU, those of waiting for one, and a count."""
    waited = {}
    for file in Path(f"/proc/{member.pid}/task").glob("*/schedstat"):
        with contextlib.suppress(OSError):  # the thread or the process has ended
            waited[file.parent.name] = int(file.read_text().split()[1]) / 1e9
    return waited
