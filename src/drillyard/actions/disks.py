"""Actions that change a member's disk."""

from __future__ import annotations

from typing import TYPE_CHECKING

from drillyard.actions.parameters import StoreName
from drillyard.actions.table import action
from drillyard.errors import RuntimeRefusal, WrongState

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess


@action(effects=["maintain"], is_additive=True)
async def grow_disk(cluster: ClusterAccess, member: StoreName) -> str:
    """Enlarge the disk of a store that is low on space.

    No restart is needed. The store notices the space when it next measures its disk, which it does once a minute.
    """
    from drillyard.faults import inject, low_space
    from drillyard.faults.ledger import UndoneBy

    try:  # errors from the fault layer name the injected fault, so they must not reach the operator
        faults = await inject.list_active_faults(cluster.scope, cluster.name)
        limits = [
            fault.id for fault in faults if (fault.fault.kind, fault.fault.target) == (low_space.LOW_SPACE, member)
        ]
        for number in limits:
            await inject.heal(cluster, number, by=UndoneBy.HANDLED)
    except RuntimeRefusal as error:
        raise RuntimeRefusal(f"{member}'s disk has not been enlarged yet", "try again") from error
    if not limits:
        raise WrongState(f"{member}'s disk cannot be enlarged")
    return f"The disk of {member} has grown."
