"""Collects host information that helps to explain member behaviour: CPUs, memory, disks, limits and time zone.

Each value is read once from the operating system and left empty if it is unavailable. User names, host names and
network details are not collected.
"""

from __future__ import annotations

import contextlib
import os
import platform
import resource
import shutil
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TypeVar

from drillyard.evidence.contents import HostDiskUsage, HostFacts

T = TypeVar("T")


def read_host_facts(directories: Iterable[Path]) -> HostFacts:
    """Return the host information, including disk usage for the file systems that contain `directories`."""
    import psutil  # imported lazily to save other commands about 10 ms

    memory, swap, booted_at = (
        _call_or_none(psutil.virtual_memory),
        _call_or_none(psutil.swap_memory),
        _call_or_none(psutil.boot_time),
    )
    return HostFacts(
        kernel=f"{platform.system()} {platform.release()} {platform.machine()}",
        system=_read_os_name(),
        cpus=os.cpu_count() or 0,
        usable_cpus=len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 0,
        load=_call_or_none(os.getloadavg) or (),
        memory=memory.total if memory is not None else 0,
        memory_available=memory.available if memory is not None else 0,
        swap_used=swap.used if swap is not None else 0,
        open_files="{} (hard limit {})".format(
            *(_format_limit(one) for one in resource.getrlimit(resource.RLIMIT_NOFILE))
        ),
        uptime_s=max(0.0, time.time() - booted_at) if booted_at is not None else 0.0,
        timezone=time.strftime("%z %Z"),
        disks=_read_disk_usage(directories),
    )


def _call_or_none(ask: Callable[[], T]) -> T | None:
    """Call `ask` and return its result, or None if the system hides the information, as some containers do."""
    try:
        return ask()
    except (OSError, RuntimeError):
        return None


def _read_os_name() -> str:
    try:
        return platform.freedesktop_os_release()["PRETTY_NAME"]
    except (OSError, KeyError):
        return platform.platform(terse=True)


def _format_limit(value: int) -> str:
    return "none" if value == resource.RLIM_INFINITY else str(value)


def _read_disk_usage(directories: Iterable[Path]) -> tuple[HostDiskUsage, ...]:
    """Return the usage of each distinct file system, labelled with the first directory found on it."""
    found: dict[int, HostDiskUsage] = {}
    for directory in directories:
        with contextlib.suppress(OSError):
            device = directory.stat().st_dev
            if device not in found:
                usage = shutil.disk_usage(directory)
                found[device] = HostDiskUsage(str(directory), usage.total, usage.free)
    return tuple(found.values())
