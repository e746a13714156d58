"""Check the open-file limit before starting real TiKV. If the limit is too low, TiKV exits, often silently."""

from __future__ import annotations

import contextlib
import resource
import subprocess
import sys
from collections.abc import Iterable

from drillyard.errors import StartRefused
from drillyard.inputs.documents import parse_toml
from drillyard.inputs.files import read_text
from drillyard.model.deployment import format_name_option
from drillyard.model.topology import Member, flatten
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.store_settings import KV_FILES, RAFT_FILES, open_files_needed


def check(plan: Plan, members: Iterable[Member], keeper_pid: int | None = None) -> None:
    """Raise StartRefused if the open-file limit is too low for any store's configuration.

    Stores inherit the limit from the keeper process if it is running, and otherwise from this process.
    """
    for member in filter(plan.is_real_store, members):
        try:
            needed = open_files_needed(flatten(parse_toml(read_text(plan.config_path(member.name)), member.name)))
        except ValueError:
            continue  # the store will report the invalid file itself
        limit = _hard_limit(keeper_pid)
        if limit == resource.RLIM_INFINITY:  # macOS reports no limit, although its kernel has one
            if _can_raise_limit(needed, needed):
                continue
            problem, fix = "the system limit is lower", f"raise kern.maxfilesperproc (`sysctl`) to {needed}"
        elif limit >= needed or _can_raise_limit(limit, needed):
            continue
        else:
            problem, fix = f"the limit is {limit}", f"raise the hard limit (`ulimit -Hn`) to {needed}"
        option = format_name_option(plan.name)
        again = f", then run `drillyard down{option}` and `drillyard up{option}`" if keeper_pid else ""
        fix += f", or lower {KV_FILES} and {RAFT_FILES}{again}"
        raise StartRefused(f"{member.name} needs {needed} open files, but {problem}", fix)


def _hard_limit(pid: int | None) -> int:
    if sys.platform == "linux" and pid is not None:
        with contextlib.suppress(OSError):
            return resource.prlimit(pid, resource.RLIMIT_NOFILE)[1]
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1]


def _can_raise_limit(limit: int, needed: int) -> bool:
    """Use a shell to test whether the hard open-file limit can be raised to `needed`.

    TiKV raises the limit itself when it runs as root.
    """
    trial = ["/bin/sh", "-c", 'ulimit -n "$1" && ulimit -n "$2"', "sh", str(limit), str(needed)]
    return subprocess.run(trial, capture_output=True, check=False).returncode == 0
