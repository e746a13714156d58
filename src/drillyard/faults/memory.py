"""The `memory-limit` fault: kills a store that exceeds a memory limit, as the kernel's OOM killer would.

Only block cache growth counts towards the limit. The store's other memory use is treated as constant, at the level
measured when the limit was set. In a small cluster, its real fluctuations would be larger than the entire cache.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.clients.response_parsing import parse_size
from drillyard.faults import processes
from drillyard.faults.fault import Fault, FaultKind, FaultOption, Undo
from drillyard.faults.low_space import METRICS_TIMEOUT_S, MIB, require_running_store
from drillyard.health.metric_scrapes import metric_values
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability, DeployedMember
from drillyard.runtimes import oom_kills

MEMORY_LIMIT = "memory-limit"
LIMIT_SETTING = "emulator.memory-limit"
CACHE, RESIDENT = "tikv_engine_block_cache_size_bytes", "process_resident_memory_bytes"
DEFAULT_RESIDENT_BYTES = 64 * MIB  # assumed memory use of a store that has no process of its own (in virtual time)


def configured_limit(cluster: ClusterAccess, member: str) -> int | None:
    """Return the member's `emulator.memory-limit` in bytes. Only this fault enforces it."""
    members = cluster.deployment.topology.members
    size = next((one.config.get(LIMIT_SETTING) for one in members if one.name == member), None)
    return parse_size(size) or None


async def _measure_memory(cluster: ClusterAccess, member: DeployedMember) -> tuple[int, int]:
    """Return the store's block cache size and its remaining resident memory, in bytes."""
    page = (await cluster.ask(member, "GET", "/metrics", timeout_s=METRICS_TIMEOUT_S)).body.decode(errors="replace")
    cache, resident = (int(max(metric_values(page, name), default=0)) for name in (CACHE, RESIDENT))
    return cache, resident - cache if resident > cache else DEFAULT_RESIDENT_BYTES


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    _, rest = await _measure_memory(cluster, require_running_store(cluster, fault))
    cache = int(float(fault.options["left_mb"]) * MIB)
    configured = None if cache else configured_limit(cluster, fault.target)
    return {"member": fault.target, "rest_bytes": rest, "limit_bytes": configured or rest + cache}


async def _noop(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Do nothing. The `hold` callback enforces the limit."""


async def _enforce_limit(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    if (member := cluster.member(fault.target)).running:
        cache, _ = await _measure_memory(cluster, member)
        if undo["rest_bytes"] + cache > undo["limit_bytes"]:
            oom_kills.record_kill(cluster.deployment.directory, member.name, member.pid)
            await cluster.process_control.send(
                cluster.deployment, cluster.process_control.current_run(member), Operation.KILL
            )
    return False


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    member = cluster.member(fault.target)
    if fault.options.get("latent"):
        cache, _ = await _measure_memory(cluster, member)
        return f"{member.name} uses {(undo['rest_bytes'] + cache) // MIB} of {undo['limit_bytes'] // MIB} MiB"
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
        plan=_plan_undo,
        inject=_noop,
        effect=_measure_effect,
        undo=processes.restart_if_down,
        is_undone=processes.is_member_restored,
        resources=lambda cluster, fault: (f"the process of {fault.target}",),
        hold=_enforce_limit,
        hold_every_s=2.0,
        unavailable=lambda cluster, fault: (fault.target,),
        options=(
            FaultOption(
                "left_mb",
                2.0,
                f"Memory available for the block cache, in MiB. With 0, the store's `{LIMIT_SETTING}` is the limit.",
            ),
            FaultOption("latent", False, "Do not wait for the first kill, which may come later or never."),
        ),
        effect_within_s=90.0,
        needs=frozenset({Ability.HOST}),
    ),
)
