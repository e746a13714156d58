"""The `growing-logs` fault: a store fills its disk with rotated logs for as long as its log level is verbose.

As in `old-logs`, the files are sparse, and the store's free space is reduced by their length.
"""

from __future__ import annotations

import asyncio
import math
import os
from contextlib import suppress
from dataclasses import replace

from drillyard.access import ClusterAccess
from drillyard.faults import low_space, rotated_logs
from drillyard.faults.fault import Fault, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability
from drillyard.system import environment

INTERVAL_S = 20.0  # how often files are added
RENEW_EVERY_S = 1.0
MAX_RATE_MB = 1000
VERBOSE_LEVELS = ("debug", "trace")


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    if float(fault.options["rate_mb"]) > MAX_RATE_MB:
        raise FaultRefused("rate_mb is too high", f"use at most {MAX_RATE_MB}")
    disk = await low_space.plan_space_limit(cluster, replace(fault, options={"left_mb": 0}))
    return {**disk, "file_bytes": min(int(_bytes_per_s(fault) * INTERVAL_S), rotated_logs.MAX_FILE_BYTES)}


def _bytes_per_s(fault: Fault) -> float:
    return float(fault.options["rate_mb"]) * low_space.MIB


def _own_logs(cluster: ClusterAccess, undo: Undo) -> list[str]:
    """Return the names of the fault's files. Their exact size tells them from the store's own rotated logs."""
    member, found = cluster.member(undo["member"]), []
    with suppress(FileNotFoundError), os.scandir(member.log_path.parent) as entries:
        for entry in (one for one in entries if one.name.startswith(f"{member.name}-")):
            with suppress(FileNotFoundError):
                if entry.stat().st_size == rotated_logs.exact_size(entry.name, undo["file_bytes"]):
                    found.append(entry.name)
    return found


def _unused_bytes(undo: Undo, files: int) -> int:
    return max(0, int(undo["capacity_bytes"] - files * undo["file_bytes"]))


def _write_logs(cluster: ClusterAccess, fault: Fault, undo: Undo, since: float, unused_bytes: int) -> None:
    """Add the files that the store has rotated in the interval that began at `since`, until its disk is full."""
    member, period_s = cluster.member(fault.target), undo["file_bytes"] / _bytes_per_s(fault)
    numbers = range(int(since / period_s) + 1, int((since + INTERVAL_S) / period_s) + 1)
    for number in numbers[: math.ceil(unused_bytes / undo["file_bytes"])]:
        name = rotated_logs.file_name(member.name, (number - environment.random().random() / 2) * period_s)
        rotated_logs.create(member.log_path.with_name(name), undo["file_bytes"])


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    if not _own_logs(cluster, undo):
        _write_logs(cluster, fault, undo, cluster.clock.now() - INTERVAL_S, undo["capacity_bytes"])


async def _run_one_interval(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Keep the space limit up to date for one interval, and then add files if the store still logs verbosely."""
    began, ends_at = cluster.clock.now(), cluster.clock.monotonic() + INTERVAL_S
    names: list[str] | None = None
    while (member := (await cluster.refresh()).member(fault.target)).running:
        names = _own_logs(cluster, undo) if names is None else names
        unused = _unused_bytes(undo, rotated_logs.count_remaining(member.log_path.parent, names))
        await cluster.disk_control.limit_space(member, unused, undo["capacity_bytes"])
        if cluster.clock.monotonic() >= ends_at:
            config = (await cluster.ask(member, "GET", "/config")).json_or_raise()
            if config["log"]["level"] in VERBOSE_LEVELS:
                _write_logs(cluster, fault, undo, began, unused)
            break
        await asyncio.sleep(RENEW_EVERY_S)
    return False


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    size_mb = len(_own_logs(cluster, undo)) * undo["file_bytes"] // low_space.MIB
    return f"{fault.target} has {size_mb} MiB of rotated logs" if size_mb else ""


async def _delete_logs(cluster: ClusterAccess, undo: Undo) -> None:
    for name in _own_logs(cluster, undo):
        cluster.member(undo["member"]).log_path.with_name(name).unlink(missing_ok=True)


KINDS = (
    replace(
        low_space.KINDS[0],
        name="growing-logs",
        about="Fill a store's disk with logs while its `log.level` is debug or trace. No real disk space is used.",
        seen="The store's free space falls steadily, and the `files` action lists more and more rotated logs.",
        undone_by="The logs are deleted. Deleting them yourself only buys time, unless you also raise the log level.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_delete_logs,
        hold=_run_one_interval,
        options=(FaultOption("rate_mb", 10.0, "How much the store logs per second, in MiB.", least=0.1),),
        needs=frozenset({Ability.SPACE_LIMIT, Ability.HOST}),
    ),
)
