"""PD members that start without their data: all of them, or all but one.

Rules: the old data comes back only while no PD leads this cluster. Beside a recovered group, old members could form a
second one.
"""

from __future__ import annotations

import asyncio
import shutil
from contextlib import suppress
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.processes import end_run
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability
from drillyard.model.topology import Role
from drillyard.runtimes.home import aside_of

ANSWER_S = 3.0


def _lost(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return tuple(pd.name for pd in cluster.deployment.of_role(Role.PD) if pd.name != fault.options["keeps"])


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    pds, keeps = cluster.deployment.of_role(Role.PD), fault.options["keeps"]
    if fault.target != Role.PD.value or keeps not in ("", *(pd.name for pd in pds)):
        raise FaultRefused(f"{fault.kind} takes the target pd", "name in `keeps` the one PD that keeps its data")
    if not all(pd.running for pd in pds):
        raise FaultRefused(f"{fault.kind} needs all PD running", "see `drillyard status`")
    starts = {name: cluster.member(name).starts for name in _lost(cluster, fault)}
    return {"starts": starts, "cluster_id": await cluster.pd.cluster_id(), "stamp": cluster.clock.stamp()}


def _aside(cluster: ClusterAccess, undo: Undo, name: str) -> Path:
    return aside_of(cluster.deployment.directory) / f"{name}-{undo['stamp']}"


async def _kill(cluster: ClusterAccess, names: list[str]) -> None:
    runs = [cluster.runs.of(member) for name in names if (member := cluster.member(name)).running]
    await asyncio.gather(*(end_run(cluster, run) for run in runs))


async def _start(cluster: ClusterAccess, names: list[str]) -> None:
    for name in names:
        await cluster.runtime.act(cluster.name, name, Operation.START)


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """An earlier guard may have started some."""
    due = [name for name, starts in undo["starts"].items() if cluster.member(name).starts == starts]
    await _kill(cluster, due)
    for name in due:
        if not (aside := _aside(cluster, undo, name)).exists():
            aside.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            cluster.member(name).data_dir.rename(aside)
        cluster.member(name).data_dir.mkdir(mode=0o700, exist_ok=True)
    await _start(cluster, due)


async def _led_cluster(cluster: ClusterAccess) -> int:
    """Its id; 0 while no PD leads."""
    with suppress(CallFailed, TimeoutError):
        async with asyncio.timeout(ANSWER_S):
            listed = await cluster.pd.read_quickly("/members")
            return int(listed["header"]["cluster_id"]) if listed.get("leader") else 0
    return 0


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    members = [cluster.member(name) for name in undo["starts"]]
    if fault.options["keeps"]:
        return "" if any(one.running for one in members) else f"{len(members)} PD started without data, and ended"
    found = await _led_cluster(cluster)
    return f"PD leads a new cluster, {found}" if found not in (0, undo["cluster_id"]) else ""


async def _is_recovered(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    is_settled = all(cluster.clock.now() - cluster.member(name).began_at > ANSWER_S for name in undo["starts"])
    return is_settled and await _led_cluster(cluster) == undo["cluster_id"]


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    names = [name for name in undo["starts"] if _aside(cluster, undo, name).exists()]
    if names and cluster.cluster_id == undo["cluster_id"] != await _led_cluster(cluster):
        await _kill(cluster, names)
        for name in names:
            await asyncio.to_thread(shutil.rmtree, cluster.member(name).data_dir, ignore_errors=True)
            _aside(cluster, undo, name).rename(cluster.member(name).data_dir)
        stores = (await cluster.refresh()).of_role(Role.TIKV)
        await _start(
            cluster, [*names, *(one.name for one in stores if one.exit and one.is_down and not one.exit.asked)]
        )
    for name in names:
        await asyncio.to_thread(shutil.rmtree, _aside(cluster, undo, name), ignore_errors=True)


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return not any(_aside(cluster, undo, name).exists() for name in undo["starts"])


KINDS = (
    FaultKind(
        name="wipe-pd",
        about="Start all PD, or all but one, with empty data directories.",
        target="the word pd",
        seen="Beside one that keeps its data, the others exit at each start. Otherwise they form a new cluster, and "
        "the stores exit because its id is not theirs.",
        undone_by="They get their data back. The actions `force-new-cluster` and `pd-recover` end the fault too, and "
        "the old data is deleted then.",
        plan=_plan,
        inject=_inject,
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: tuple(f"the process of {name}" for name in _lost(cluster, fault)),
        hold=_is_recovered,
        hold_every_s=2.0,
        unavailable=_lost,
        options=(FaultOption("keeps", "", "The PD that keeps its data; none if it is empty."),),
        effect_within_s=60.0,
        is_in_data=True,
        of_role=Role.PD.value,
        needs=frozenset({Ability.DATA_DIR}),
    ),
)
