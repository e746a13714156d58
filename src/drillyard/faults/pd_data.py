"""The `wipe-pd` fault: restarts all PD members, or all but one, with empty data directories.

Undoing the fault restores the old data, unless an operator has already recovered PD. After a recovery, members with
the old data could form a second Raft group alongside the recovered one. The old data is never deleted.
"""

from __future__ import annotations

import asyncio
import shutil
from contextlib import suppress
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.processes import is_deliberately_stopped, kill_and_wait
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability
from drillyard.model.plurals import format_count
from drillyard.model.topology import Role
from drillyard.runtimes.home import hidden_data_dir

RESPONSE_TIMEOUT_S = 3.0
RETIRED = ".retired"


def _members_to_wipe(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return tuple(pd.name for pd in cluster.deployment.members_with_role(Role.PD) if pd.name != fault.options["keeps"])


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    pds, keeps = cluster.deployment.members_with_role(Role.PD), fault.options["keeps"]
    if fault.target != Role.PD.value or keeps not in ("", *(pd.name for pd in pds)):
        raise FaultRefused(
            f"invalid target or `keeps` option for {fault.kind}",
            "use the target `pd`, and optionally set `keeps` to the PD member that should keep its data",
        )
    if not all(pd.running for pd in pds):
        raise FaultRefused(f"{fault.kind} requires all PD members to be running", "see `drillyard status`")
    starts = {name: cluster.member(name).starts for name in _members_to_wipe(cluster, fault)}
    cluster_id, members = await _query_pd_membership(cluster)
    if not cluster_id:
        raise FaultRefused("PD has no leader", "see `drillyard verify`")
    undo = {"starts": starts, "keeps": keeps, "cluster_id": cluster_id, "members": sorted(members)}
    return undo | {"stamp": cluster.clock.filename_timestamp()}


def _backup_dir(cluster: ClusterAccess, undo: Undo, name: str) -> Path:
    return hidden_data_dir(cluster.deployment.directory) / f"{name}-{undo['stamp']}"


async def _kill(cluster: ClusterAccess, names: list[str]) -> None:
    runs = [cluster.process_control.current_run(member) for name in names if (member := cluster.member(name)).running]
    await asyncio.gather(*(kill_and_wait(cluster, run) for run in runs))


async def _start(cluster: ClusterAccess, names: list[str]) -> None:
    for name in names:
        await cluster.runtime.operate_member(cluster.name, name, Operation.START)


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Restart the PD members with their data moved aside. Skip any that an earlier fault guard process restarted."""
    due = [name for name, starts in undo["starts"].items() if cluster.member(name).starts == starts]
    await _kill(cluster, due)
    for name in due:
        if not (aside := _backup_dir(cluster, undo, name)).exists():
            aside.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            cluster.member(name).data_dir.rename(aside)
        cluster.member(name).data_dir.mkdir(mode=0o700, exist_ok=True)
    await _start(cluster, due)


async def _query_pd_membership(cluster: ClusterAccess) -> tuple[int, set[int]]:
    """Return the cluster ID and the PD member IDs, or 0 and an empty set if PD has no leader."""
    with suppress(CallFailed, TimeoutError):
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            if (listed := await cluster.pd.read_from_any_member("/members")).get("leader"):
                return int(listed["header"]["cluster_id"]), {one["member_id"] for one in listed["members"]}
    return 0, set()


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    members = [cluster.member(name) for name in undo["starts"]]
    if fault.options["keeps"]:
        return (
            ""
            if any(member.running for member in members)
            else f"{format_count(len(members), 'PD member')} started without data and exited"
        )
    found, _ = await _query_pd_membership(cluster)
    return f"PD formed a new cluster with ID {found}" if found not in (0, undo["cluster_id"]) else ""


def _members_to_restore(cluster: ClusterAccess, undo: Undo) -> list[str]:
    """Return the names of the members whose old data has yet to be restored."""
    return [name for name in undo["starts"] if _backup_dir(cluster, undo, name).exists()]


async def _is_recovered(cluster: ClusterAccess, undo: Undo) -> bool:
    """Return True if an operator has recovered PD, and in that case mark the old data as retired.

    A recovered PD has a leader and the original cluster ID. If one member kept its data, the member list must also
    have changed, because that member can stay leader briefly after the others exit. Once the old data is marked as
    retired, the result stays True, even while PD is restarting.
    """
    if any(_backup_dir(cluster, undo, name).with_suffix(RETIRED).exists() for name in undo["starts"]):
        is_recovered = True
    else:
        cluster_id, members = await _query_pd_membership(cluster)
        is_new_group = members != set(undo["members"]) if undo["keeps"] else bool(_members_to_restore(cluster, undo))
        is_recovered = cluster_id == undo["cluster_id"] and is_new_group
    for name in _members_to_restore(cluster, undo) if is_recovered else ():
        (aside := _backup_dir(cluster, undo, name)).rename(aside.with_suffix(RETIRED))
    return is_recovered


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    if cluster.cluster_id not in (0, undo["cluster_id"]) or await _is_recovered(cluster, undo):
        return
    with cluster.runtime.resizer(cluster.name).exclusive():  # must not run concurrently with a PD recovery
        await _kill(cluster, names := _members_to_restore(cluster, undo))
        for name in names:
            await asyncio.to_thread(shutil.rmtree, cluster.member(name).data_dir, ignore_errors=True)
            _backup_dir(cluster, undo, name).rename(cluster.member(name).data_dir)
        members = (await cluster.refresh()).members
        await _start(
            cluster,
            [member.name for member in members if member.is_down and not is_deliberately_stopped(cluster, member)],
        )


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return cluster.cluster_id not in (0, undo["cluster_id"]) or not _members_to_restore(cluster, undo)


KINDS = (
    FaultKind(
        name="wipe-pd",
        about="Restart all PD members, or all but one, with empty data directories.",
        target="always `pd`",
        seen="If one member keeps its data, the others exit on every start. If none does, PD forms a new cluster "
        "and the stores exit with a cluster ID mismatch.",
        undone_by="The members' data is restored. The `force-new-cluster` and `pd-recover` actions also end the "
        "fault, in which case the old data stays in the cluster's `aside/` directory.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: tuple(f"the process of {name}" for name in _members_to_wipe(cluster, fault)),
        hold=lambda cluster, fault, undo: _is_recovered(cluster, undo),
        hold_every_s=0.5,
        unavailable=_members_to_wipe,
        options=(
            FaultOption(
                "keeps", "", "Name of the PD member that keeps its data. By default, all PD members are wiped."
            ),
        ),
        effect_within_s=60.0,
        is_in_data=True,
        of_role=Role.PD.value,
        needs=frozenset({Ability.DATA_DIR}),
    ),
)
