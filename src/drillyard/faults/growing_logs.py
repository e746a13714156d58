"""The `growing-logs` fault: a store fills its disk with rotated logs for as long as its log level is verbose.

As in `old-logs`, the files are sparse, and the store's free space is reduced by their length.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.faults import low_space
from drillyard.faults.fault import Fault, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability

ROTATE_EVERY_S = 20.0
RENEW_EVERY_S = 1.0
MAX_RATE_MB = 1000
VERBOSE_LEVELS = ("debug", "trace")


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    if (rate_mb := float(fault.options["rate_mb"])) > MAX_RATE_MB:
        raise FaultRefused("rate_mb is too high", f"use at most {MAX_RATE_MB}")
    disk = await low_space.plan_space_limit(cluster, replace(fault, options={"left_mb": 0}))
    return {**disk, "file_bytes": int(rate_mb * low_space.MIB * ROTATE_EVERY_S)}


def _own_logs(cluster: ClusterAccess, undo: Undo) -> list[Path]:
    """Return the fault's files. Their exact size tells them from the store's own rotated logs."""
    member, found = cluster.member(undo["member"]), []
    for path in member.log_path.parent.glob(f"{member.name}-*.000.log"):
        with suppress(FileNotFoundError):
            if path.stat().st_size == undo["file_bytes"]:
                found.append(path)
    return found


def _unused_bytes(cluster: ClusterAccess, undo: Undo) -> int:
    return max(0, int(undo["capacity_bytes"] - len(_own_logs(cluster, undo)) * undo["file_bytes"]))


async def _write_log(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    member, now = cluster.member(fault.target), datetime.fromtimestamp(cluster.clock.now(), UTC)
    with member.log_path.with_name(f"{member.name}-{now:%Y-%m-%dT%H-%M-%S}.000.log").open("wb") as file:
        file.truncate(undo["file_bytes"])


async def _run_one_rotation(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Keep the space limit up to date for one interval, and then add a file if the store still logs verbosely."""
    rotates_at = cluster.clock.monotonic() + ROTATE_EVERY_S
    while (member := (await cluster.refresh()).member(fault.target)).running:
        unused = _unused_bytes(cluster, undo)
        await cluster.disk_control.limit_space(member, unused, undo["capacity_bytes"])
        if cluster.clock.monotonic() >= rotates_at:
            config = (await cluster.ask(member, "GET", "/config")).json_or_raise()
            if unused and config["log"]["level"] in VERBOSE_LEVELS:
                await _write_log(cluster, fault, undo)
            break
        await asyncio.sleep(RENEW_EVERY_S)
    return False


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    size_mb = len(_own_logs(cluster, undo)) * undo["file_bytes"] // low_space.MIB
    return f"{fault.target} has {size_mb} MiB of rotated logs" if size_mb else ""


async def _delete_logs(cluster: ClusterAccess, undo: Undo) -> None:
    for path in _own_logs(cluster, undo):
        path.unlink(missing_ok=True)


KINDS = (
    replace(
        low_space.KINDS[0],
        name="growing-logs",
        about="Fill a store's disk with logs while its `log.level` is debug or trace. No real disk space is used.",
        seen="The store's free space falls steadily, and the `files` action lists more and more rotated logs.",
        undone_by="The logs are deleted. Deleting them yourself only buys time, unless you also raise the log level.",
        plan=_plan_undo,
        inject=_write_log,
        effect=_measure_effect,
        undo=_delete_logs,
        hold=_run_one_rotation,
        options=(FaultOption("rate_mb", 10.0, "How much the store logs per second, in MiB.", least=0.1),),
        needs=frozenset({Ability.SPACE_LIMIT, Ability.HOST}),
    ),
)
