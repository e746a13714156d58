"""Host-level faults: the host is down, another process holds the member's port, or old logs fill the disk.

These faults only create files inside the cluster's directory. The logs are sparse files that use no real disk space.
Instead, the store's free space is reduced by their total length.
"""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.errors import RuntimeRefusal
from drillyard.faults import low_space, processes, rotated_logs
from drillyard.faults.fault import Fault, FaultKind, Undo
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability
from drillyard.system import environment

HOST_DOWN = "host-down"
MIN_LOG_FILES = 8
ROTATION_S = 420  # the mean time between two old logs
TAKE_PORT_ATTEMPTS = 3
EXIT_TIMEOUT_S = 60.0


def _is_target_removed(cluster: ClusterAccess, fault: Fault) -> bool:
    return all(member.name != fault.target for member in cluster.deployment.members)


# ---- host-down ----


async def _power_off(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await cluster.process_control.power_off(cluster.deployment, undo)


async def _keep_member_stopped(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Kill the member if it is running again. `drillyard up` starts a member even if its host is meant to be down."""
    if _is_target_removed(cluster, fault):
        return True
    if (member := cluster.member(fault.target)).running:
        await _power_off(cluster, fault, cluster.process_control.current_run(member))
    return False


# ---- take-port ----


async def _plan_port_conflict(cluster: ClusterAccess, fault: Fault) -> Undo:
    return {**await processes.plan_process_fault(cluster, fault), "starts": cluster.member(fault.target).starts}


async def _occupy_port(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Restart the member, and have another process bind the member's port first.

    The port cannot be taken before the restart, because the runtime refuses to start a member whose port is in use.
    """
    for tries_left in reversed(range(TAKE_PORT_ATTEMPTS)):
        # an earlier attempt has already taken the port
        if cluster.stray_processes.pid_of(fault.target) is not None:
            return
        if (member := (await cluster.refresh()).member(fault.target)).running:
            await processes.kill_and_wait(cluster, cluster.process_control.current_run(member))
        await cluster.runtime.operate_member(cluster.name, member.name, Operation.START)
        try:
            await cluster.stray_processes.start(member)
        except RuntimeRefusal:  # the member bound the port first
            if not tries_left:
                raise


async def _measure_port_conflict(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    member = cluster.member(fault.target)
    if member.running or member.exit is None or member.starts == undo["starts"]:
        return ""
    pid = cluster.stray_processes.pid_of(member.name)
    return f"process {pid} is listening on {member.address}, and {member.name} exited: {member.exit.text}"


async def _is_port_free(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    if _is_target_removed(cluster, fault):
        return True
    member = cluster.member(fault.target)
    return member.running and cluster.stray_processes.pid_of(member.name) is None


async def _release_port(cluster: ClusterAccess, undo: Undo) -> None:
    await cluster.stray_processes.stop(undo["member"])
    await processes.restart_if_down(cluster, undo)


# ---- old-logs ----


async def _plan_log_files(cluster: ClusterAccess, fault: Fault) -> Undo:
    """Compute the store's disk space limit, and choose file names that look like TiKV's rotated logs."""
    disk, now, chance = await low_space.plan_space_limit(cluster, fault), cluster.clock.now(), environment.random()
    count = max(MIN_LOG_FILES, math.ceil((disk["capacity_bytes"] - disk["limit_bytes"]) / rotated_logs.MAX_FILE_BYTES))
    times = (now - ROTATION_S * (number + chance.random() / 2) for number in range(count, 0, -1))
    folder = cluster.member(fault.target).log_path.parent.relative_to(cluster.deployment.directory)
    return {**disk, "files": [str(folder / rotated_logs.file_name(fault.target, time)) for time in times]}


def _log_paths(cluster: ClusterAccess, undo: Undo) -> list[Path]:
    return [cluster.deployment.directory / name for name in undo["files"]]


def _bytes_per_log(undo: Undo) -> int:
    return int(undo["capacity_bytes"] - undo["limit_bytes"]) // len(undo["files"])


async def _write_logs(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    for path in _log_paths(cluster, undo):
        rotated_logs.create(path, _bytes_per_log(undo))
    await _update_space_limit(cluster, fault, undo)


async def _update_space_limit(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Reduce the store's free space by the size of the remaining fake logs. Return True if none remain."""
    if _is_target_removed(cluster, fault):
        return True
    member = cluster.member(fault.target)
    left = rotated_logs.count_remaining(member.log_path.parent, [path.rpartition("/")[2] for path in undo["files"]])
    if left and member.running:
        await cluster.disk_control.limit_space(
            member, undo["capacity_bytes"] - left * _bytes_per_log(undo), undo["capacity_bytes"]
        )
    return not left


async def _delete_logs(cluster: ClusterAccess, undo: Undo) -> None:
    for path in _log_paths(cluster, undo):
        path.unlink(missing_ok=True)


KINDS = (
    FaultKind(
        name=HOST_DOWN,
        about="Simulate a host failure: the member is killed and cannot be restarted.",
        target="any member",
        seen='The host does not respond to `ping`. Commands and actions on that host fail with "no route to host", or '
        "time out during a trial. Connections to the member time out on the virtual runtime, and are refused on the "
        "local runtime.",
        undone_by="The host comes back with its data intact and the member is started. The `forget` action also ends "
        "the fault.",
        plan=processes.plan_process_fault,
        inject=_power_off,
        effect=processes.measure_kill,
        undo=processes.restart_if_down,
        is_undone=processes.is_member_restored,
        resources=lambda cluster, fault: (f"the process of {fault.target}",),
        hold=_keep_member_stopped,
        unavailable=lambda cluster, fault: (fault.target,),
        is_undone_by_start=True,
    ),
    FaultKind(
        name="take-port",
        about="Restart a member and let another process take its client port first.",
        target="any member",
        seen='The member exits with "address already in use" and cannot be restarted. The `host` action shows '
        "which process is listening on the port.",
        undone_by="The other process is terminated and the member is started. The `end-process` and `start` actions "
        "have the same effect.",
        plan=_plan_port_conflict,
        inject=_occupy_port,
        effect=_measure_port_conflict,
        undo=_release_port,
        is_undone=processes.is_member_restored,
        resources=lambda cluster, fault: (f"the process of {fault.target}",),
        hold=_is_port_free,
        hold_every_s=0.5,
        unavailable=lambda cluster, fault: (fault.target,),
        effect_within_s=EXIT_TIMEOUT_S,
        is_undone_by_start=True,
        needs=frozenset({Ability.HOST}),
    ),
    replace(
        low_space.KINDS[0],
        name="old-logs",
        about="Fill a store's disk with rotated log files. No real disk space is used.",
        seen="PD reports that the store is low on space, although the store holds little data. The `files` "
        "action lists the logs.",
        undone_by="The logs are deleted. You can also free the space file by file with the `delete-files` action, "
        "which the store notices within a minute.",
        plan=_plan_log_files,
        inject=_write_logs,
        undo=_delete_logs,
        hold=_update_space_limit,
        needs=frozenset({Ability.SPACE_LIMIT, Ability.HOST}),
    ),
)
