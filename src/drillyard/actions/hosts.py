"""Actions that stand in for shell access to a member's host. Paths are relative to the cluster's directory."""

from __future__ import annotations

from itertools import dropwhile
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.members import DOWN_STATES
from drillyard.actions.parameters import MemberName
from drillyard.actions.table import Call, Undo, action
from drillyard.errors import Misuse, NotSupported

if TYPE_CHECKING:
    from pathlib import Path

    from drillyard.access import ClusterAccess
    from drillyard.model.member import Ability, DeployedMember


def strip_cluster_dir(cluster: ClusterAccess, text: str | Path) -> str:
    return str(text).replace(f"{cluster.deployment.directory}/", "")


def _list_port_listeners(cluster: ClusterAccess, member: DeployedMember) -> list[dict[str, Any]]:
    from drillyard.model.member import Ability
    from drillyard.operations.operator_view.responses import STRAY_PROGRAM

    stray = cluster.stray_processes.pid_of(member.name) if Ability.HOST in member.abilities else None
    pid, program = (
        (stray, STRAY_PROGRAM if cluster.has_operator_view else "python")
        if stray
        else (member.pid, f"{member.role.value}-server")
    )
    return [{"address": member.address, "pid": pid, "program": program}] if stray or member.running else []


@action(changes=False, is_on_host=True)
async def host(cluster: ClusterAccess, member: MemberName) -> dict[str, Any]:
    """Show a member's last exit, command-line flags and data directories, and the process listening on its port."""
    import asyncio

    from drillyard.health.report import member_state_name
    from drillyard.operations.host_status import memory_limit_of
    from drillyard.runtimes.data_dirs import list_data_dirs

    one = (await cluster.refresh()).member(member)
    directories = list_data_dirs(cluster.deployment, member) if one.files else []
    uses = await asyncio.to_thread(lambda: [cluster.disk_control.directory_usage(path) for path in directories])
    now, end = cluster.clock.now(), one.exit
    return {
        "state": member_state_name(one),
        "started_ago_s": round(now - one.began_at) if one.began_at else None,
        "starts": one.starts,
        "last_end": end
        and {"how": end.text, "requested": end.asked, "out_of_memory": end.is_oom, "ago_s": round(now - end.at)},
        "memory_limit_bytes": memory_limit_of(cluster, member),
        "flags": [
            strip_cluster_dir(cluster, flag) for flag in dropwhile(lambda word: not word.startswith("--"), one.argv)
        ],
        "listeners": _list_port_listeners(cluster, one),
        "directories": [
            {
                "path": strip_cluster_dir(cluster, path),
                "is_data_dir": path == one.data_dir,
                "files": use.files,
                "bytes": use.size,
                "changed_ago_s": round(now - use.changed_at),
                "oldest_file_age_s": use.oldest_at and round(now - use.oldest_at),
            }
            for path, use in zip(directories, uses, strict=True)
        ],
    }


@action(changes=False, is_on_host=True)
async def ping(cluster: ClusterAccess, member: MemberName) -> dict[str, Any]:
    """Show the round-trip times from a member to every other member and to clients."""
    from drillyard.operations.ping import ping

    return await ping(cluster, member)


async def _cost_of_ending_process(cluster: ClusterAccess, member: str, pid: int | None = None) -> ActionCost:
    from drillyard.model.member import Ability

    one = require_ability(cluster, member, Ability.HOST)
    stray = cluster.stray_processes.pid_of(member)
    if stray is None or pid not in (None, stray):
        which = "" if pid is None else f" {pid}"
        raise Misuse(
            f"no foreign process{which} is listening on {one.address}", "to kill the member itself, use `kill`"
        )
    return ActionCost(is_final=True)


@action(effects=["maintain"], cost=_cost_of_ending_process, is_on_host=True)
async def end_process(
    cluster: ClusterAccess,
    member: MemberName,
    pid: Annotated[int | None, "process ID, as shown by `host`; by default, whichever process holds the port"] = None,
) -> str:
    """Kill another program's process that is listening on a member's port."""
    await cluster.stray_processes.stop(member)
    return f"It has ended. Nothing listens on {cluster.member(member).address}."


def require_ability(cluster: ClusterAccess, member: str, ability: Ability) -> DeployedMember:
    """Return the member, or raise NotSupported if it lacks `ability` on this runtime."""
    if ability not in (one := cluster.member(member)).abilities:
        raise NotSupported(f"{member} cannot {ability} on the {cluster.deployment.runtime} runtime")
    return one


def _resolve_data_dir(cluster: ClusterAccess, member: str, path: str) -> Path:
    """Return the full path for `path`. Raises Misuse unless it is one of the member's data directories."""
    from drillyard.model.member import Ability
    from drillyard.runtimes.data_dirs import list_data_dirs

    require_ability(cluster, member, Ability.DATA_DIR)
    deployment = cluster.deployment
    known = list_data_dirs(deployment, member)
    if deployment.directory / path not in known:
        there = ", ".join(strip_cluster_dir(cluster, directory) for directory in known) or "none"
        raise Misuse(f"{path!r:.200} is not one of {member}'s data directories", f"available directories: {there}")
    return deployment.directory / path


async def _cost_of_setting_data_dir(cluster: ClusterAccess, member: str, path: str) -> ActionCost:
    _resolve_data_dir(cluster, member, path)
    return ActionCost()


async def _read_data_dir(cluster: ClusterAccess, member: str, path: str = "") -> str:
    return strip_cluster_dir(cluster, (await cluster.refresh()).member(member).data_dir)


def _undo_set_data_dir(before: str, after: str, member: str, path: str) -> list[Call]:
    return [("set-data-dir", {"member": member, "path": before})]


@action(
    effects=["edit-files {member}"],
    states=DOWN_STATES,
    cost=_cost_of_setting_data_dir,
    undo=Undo(_read_data_dir, _undo_set_data_dir),
    is_on_host=True,
)
async def set_data_dir(
    cluster: ClusterAccess,
    member: MemberName,
    path: Annotated[str, "one of the member's directories, as listed by `host`"],
) -> dict[str, str]:
    """Change the data directory of a member that is not running. The change takes effect when it next starts."""
    before = await _read_data_dir(cluster, member)
    await cluster.runtime.resizer(cluster.name).set_data_dir(member, _resolve_data_dir(cluster, member, path).name)
    return {"before": before}
