"""Look up the host-level faults that affect members: unreachable hosts and memory limits.

The fault code is imported lazily, to keep commands fast when no fault has been injected.
"""

from __future__ import annotations

import asyncio

from drillyard.access import ClusterAccess
from drillyard.errors import NotSupported, WrongState
from drillyard.model.topology import Role

STANDARD_MEMORY_BYTES = 8 << 30  # as in `emulator.host.standard_host`
CONNECT_TIMEOUT_S = 3.0
ATTACHED_HOST_FIX = "use the tool that manages the cluster, such as tiup, systemd or kubectl"


def hosts_down(cluster: ClusterAccess) -> tuple[str, ...]:
    """Return the names of the members whose hosts are down."""
    if not cluster.runtime.home.has_faults:
        return ()
    from drillyard.faults.fault import faults_in_effect
    from drillyard.faults.hosts import HOST_DOWN

    return tuple(fault.target for fault in faults_in_effect(cluster) if fault.kind == HOST_DOWN)


def require_host_reachable(cluster: ClusterAccess, member: str) -> None:
    """Check that a member's host is accessible.

    Raises NotSupported for an attached cluster, and WrongState if the host is down.
    """
    if cluster.deployment.is_attached:
        raise NotSupported(
            f"{cluster.name} is an attached cluster, so Drillyard has no access to its hosts", ATTACHED_HOST_FIX
        )
    if member in hosts_down(cluster):
        raise WrongState(f"{member}'s host is not responding: no route to host")


async def time_out_if_host_down(cluster: ClusterAccess, member: str) -> None:
    """If the member's host is down, wait as a connection to it would, and then raise WrongState."""
    if not cluster.member(member).running and member in hosts_down(cluster):
        await asyncio.sleep(CONNECT_TIMEOUT_S)
        raise WrongState(f"{member}'s host is not responding: connection timed out")


def memory_limit_of(cluster: ClusterAccess, member: str) -> int | None:
    """Return the member's memory limit in bytes, from a fault or its settings.

    Outside a trial, None means no limit. In a trial, a limit must not mark the store that has the fault: the other
    stores show the same limit, unless they have their own, and all else shows the memory of the standard host.
    """
    from drillyard.faults.memory import configured_limit

    by_faults = _limits_by_faults(cluster)
    if (own := by_faults.get(member) or configured_limit(cluster, member)) or not cluster.has_operator_view:
        return own
    shared = by_faults.values() if cluster.member(member).role is Role.TIKV else ()
    return max(shared, default=STANDARD_MEMORY_BYTES)


def _limits_by_faults(cluster: ClusterAccess) -> dict[str, int]:
    from drillyard.faults import ledger as ledgers
    from drillyard.faults.memory import MEMORY_LIMIT

    if not ledgers.exists(cluster.home):
        return {}
    with ledgers.opened(cluster.home) as ledger:
        intents = [entry.intent for entry in ledger.open_faults(cluster.name)]
    return {intent.target: intent.undo["limit_bytes"] for intent in intents if intent.kind == MEMORY_LIMIT}
