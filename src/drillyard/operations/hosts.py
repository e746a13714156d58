"""Which members' hosts are down, or limit their memory. Where there is no fault, little is imported."""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.errors import NotSupported, WrongState

ON_HOSTS = "use what runs it: tiup, systemd, kubectl"


def hosts_down(cluster: ClusterAccess) -> tuple[str, ...]:
    """Their members."""
    if not cluster.runtime.home.has_faults:
        return ()
    from drillyard.faults.fault import open_faults
    from drillyard.faults.hosts import HOST_DOWN

    return tuple(fault.target for fault in open_faults(cluster) if fault.kind == HOST_DOWN)


def check_host(cluster: ClusterAccess, member: str) -> None:
    """Before anything is done or read on a member's host. Raises WrongState, NotSupported."""
    if cluster.deployment.is_attached:
        raise NotSupported(f"{cluster.name} is attached, so nothing is done or read on its hosts", ON_HOSTS)
    if member in hosts_down(cluster):
        raise WrongState(f"the host of {member} does not answer: no route to host")


def memory_limit_of(cluster: ClusterAccess, member: str) -> int | None:
    """In bytes."""
    from drillyard.faults import ledger as ledgers
    from drillyard.faults.memory import MEMORY_LIMIT

    if not ledgers.exists(cluster.home):
        return None
    with ledgers.opened(cluster.home) as ledger:
        intents = [entry.intent for entry in ledger.open_faults(cluster.name)]
    return next((one.undo["limit_bytes"] for one in intents if (one.kind, one.target) == (MEMORY_LIMIT, member)), None)
