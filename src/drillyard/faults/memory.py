"""The `memory-limit` fault: kills a store that exceeds a memory limit, like the kernel's OOM killer.

Only block cache growth counts towards the limit. The rest of the process's memory fluctuates by more than a small
cluster's entire cache, so it is assumed to stay at the level measured when the limit was set.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.faults import processes
from drillyard.faults.fault import Fault, FaultKind, FaultOption, Undo
from drillyard.faults.space import METRICS_S, MIB, running_store
from drillyard.health.metric_pages import values_of
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability, DeployedMember
from drillyard.runtimes import oom_kills

MEMORY_LIMIT = "memory-limit"
CACHE, RESIDENT = "tikv_engine_block_cache_size_bytes", "process_resident_memory_bytes"
USUAL_BYTES = 64 * MIB  # assumed memory use of a store that has no process of its own (in virtual time)


async def _measure(cluster: ClusterAccess, member: DeployedMember) -> tuple[int, int]:
    """Return the store's block cache size and its remaining resident memory, in bytes."""
    page = (await cluster.ask(member, "GET", "/metrics", timeout_s=METRICS_S)).body.decode(errors="replace")
    cache, resident = (int(max(values_of(page, name), default=0)) for name in (CACHE, RESIDENT))
    return cache, resident - cache if resident else USUAL_BYTES


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    _, rest = await _measure(cluster, running_store(cluster, fault))
    cache = int(float(fault.options["left_mb"]) * MIB)
    return {"member": fault.target, "rest_bytes": rest, "limit_bytes": rest + cache}


async def _nothing(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Do nothing. The `hold` callback enforces the limit."""


async def _enforce(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    if (member := cluster.member(fault.target)).running:
        cache, _ = await _measure(cluster, member)
        if undo["rest_bytes"] + cache > undo["limit_bytes"]:
            oom_kills.note(cluster.deployment.directory, member.name, member.pid)
            await cluster.runs.send(cluster.deployment, cluster.runs.of(member), Operation.KILL)
    return False


async def _was_killed(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    member = cluster.member(fault.target)
    is_killed = member.is_down and member.exit is not None and member.exit.is_oom
    return (
        f"{member.name} exceeded its {undo['limit_bytes'] // MIB} MiB memory limit and was killed" if is_killed else ""
    )


KINDS = (
    FaultKind(
        name=MEMORY_LIMIT,
        about="Limit a store's memory, so that it is OOM-killed whenever its block cache grows too large.",
        target="a TiKV member",
        seen=f"`{CACHE}` rises as clients read, until the store is OOM-killed. The `host` action shows the memory "
        "limit.",
        undone_by="The limit is removed and the store is started. Lowering `storage.block-cache.capacity` also "
        "prevents further kills.",
        plan=_plan,
        inject=_nothing,
        effect=_was_killed,
        undo=processes.start_again,
        is_undone=processes.runs_again,
        resources=lambda cluster, fault: (f"the process of {fault.target}",),
        hold=_enforce,
        hold_every_s=2.0,
        unavailable=lambda cluster, fault: (fault.target,),
        options=(FaultOption("left_mb", 2.0, "Memory available for the block cache, in MiB."),),
        effect_within_s=90.0,
        needs=frozenset({Ability.HOST}),
    ),
)
