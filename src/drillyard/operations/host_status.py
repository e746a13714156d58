"""Look up the host-level faults that affect members: unreachable hosts and memory limits.

The fault code is imported lazily, to keep commands fast when no fault has been injected.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.errors import NotSupported, WrongState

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


def memory_limit_of(cluster: ClusterAccess, member: str) -> int | None:
    """Return the memory limit in bytes that a fault has imposed on the member, or None."""
    from drillyard.faults import ledger as ledgers
    from drillyard.faults.memory import MEMORY_LIMIT

    if not ledgers.exists(cluster.home):
        return None
    with ledgers.opened(cluster.home) as ledger:
        intents = [entry.intent for entry in ledger.open_faults(cluster.name)]
    return next(
        (intent.undo["limit_bytes"] for intent in intents if (intent.kind, intent.target) == (MEMORY_LIMIT, member)),
        None,
    )
