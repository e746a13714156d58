"""What a member reports about the machine that it runs on."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class MachineDisk:
    path: str  # the mount point
    total_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True)
class MachineFacts:
    """An unknown value is 0. A store in a container reports the container's limits, which can be part of a CPU."""

    cpus: float = 0.0
    memory_bytes: int = 0
    disks: tuple[MachineDisk, ...] = ()


UNKNOWN_MACHINE = MachineFacts()
