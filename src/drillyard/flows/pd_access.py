"""The way to PD for the flows that change a cluster's members."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from drillyard.model.topology import Role

if TYPE_CHECKING:
    from drillyard.access import Scope
    from drillyard.clients.pd_changes import PdChanges
    from drillyard.model.deployment import Deployment


@asynccontextmanager
async def pd_changes(scope: Scope, deployment: Deployment, without: str = "") -> AsyncIterator[PdChanges]:
    """Ask the PD members that run, without the one that is to go."""
    from drillyard.clients.pd_changes import PdChanges

    others = [pd for pd in deployment.of_role(Role.PD) if pd.name != without]
    running = [pd for pd in others if pd.running and not pd.paused]
    addresses = [pd.addresses["client"] for pd in running or others]
    async with scope.runtime.reach(deployment) as reach:
        pd = PdChanges(addresses, reach.dial, scope.clock)
        try:
            yield pd
        finally:
            pd.close()
