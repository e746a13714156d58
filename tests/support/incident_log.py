"""Records the incidents that `watch` opens while a test changes the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from drillyard.api import Cluster
from drillyard.health.incidents import IncidentChange, IncidentEvent


@asynccontextmanager
async def record_incidents(cluster: Cluster) -> AsyncIterator[list[str]]:
    """Yield a list that receives the key of each incident as it opens."""
    opened: list[str] = []

    async def follow() -> None:
        async for change in cluster.watch():
            if isinstance(change, IncidentEvent) and change.change is IncidentChange.OPENED:
                opened.append(change.incident.key)  # noqa: PERF401  # the loop never ends

    watching = asyncio.create_task(follow())
    try:
        yield opened
    finally:
        watching.cancel()
        with suppress(asyncio.CancelledError):
            await watching
