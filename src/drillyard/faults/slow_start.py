"""The `slow-start` fault: a store crashes and then takes a long time to read its Raft logs on restart."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults import processes
from drillyard.faults.fault import Fault, FaultKind, FaultOption, Undo
from drillyard.faults.low_space import require_running_store
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability
from drillyard.wire.controls import SLOW_START_FILE

SLOW_START = "slow-start"
NORMAL_STARTUP_S = 3.0


def _control_file(cluster: ClusterAccess, undo: Undo) -> Path:
    return cluster.member(undo["member"]).data_dir / SLOW_START_FILE


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    return cluster.process_control.current_run(require_running_store(cluster, fault))


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    _control_file(cluster, undo).write_text(str(float(fault.options["region_ms"]) / 1000))
    await processes.kill_and_wait(cluster, undo)
    if not cluster.member(fault.target).running:
        await cluster.runtime.operate_member(cluster.name, fault.target, Operation.START)


async def _is_serving(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    with suppress(CallFailed):
        return (await cluster.ask(cluster.member(fault.target), "GET", "/status")).status == 200
    return False


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    member = cluster.member(fault.target)
    age_s = cluster.clock.now() - member.began_at
    is_slow = member.running and age_s >= NORMAL_STARTUP_S and not await _is_serving(cluster, fault, undo)
    return f"{member.name} started {age_s:.0f} s ago and is not listening yet" if is_slow else ""


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    _control_file(cluster, undo).unlink(missing_ok=True)
    await processes.restart_if_down(cluster, undo)


KINDS = (
    FaultKind(
        name=SLOW_START,
        about="Kill a store and make it read each region's Raft log slowly when it restarts.",
        target="a TiKV member",
        seen="The store is running but not listening on its ports. It logs nothing until it has read all the logs.",
        undone_by="The fault ends by itself once the store is serving. Restarting the store before then repeats the "
        "slow start from the beginning. Healing the fault only speeds up the next start.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=processes.is_member_restored,
        resources=lambda cluster, fault: (f"the process of {fault.target}",),
        hold=_is_serving,
        unavailable=lambda cluster, fault: (fault.target,),
        options=(
            FaultOption("region_ms", 4000.0, "Time taken to read each region's Raft log, in milliseconds.", least=1.0),
        ),
        effect_within_s=2 * NORMAL_STARTUP_S,
        needs=frozenset({Ability.SLOW_START}),
    ),
)
