"""Helpers for the tests of `scale`, on processes and on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import drillyard
from drillyard import load
from drillyard.load import LoadPlan

PATIENCE_S = 110


@asynccontextmanager
async def loaded(cluster: drillyard.Cluster) -> AsyncIterator[None]:
    """Run a load during the block, and check that no acknowledged write was lost."""
    async with load.running(cluster.pd_endpoints, LoadPlan("a", rate=100, keys=200)) as running:
        await running.ready()
        yield
        end = await running.stop()
    await asyncio.to_thread(Path(end.history).unlink)
    assert end.is_good, end
    assert end.acknowledged > 100


async def names(cluster: drillyard.Cluster) -> list[str]:
    return [row.name for row in (await cluster.status()).members]


async def scaled(cluster: drillyard.Cluster, pd: int | None = None, tikv: int | None = None) -> drillyard.Report:
    report = await cluster.scale(pd=pd, tikv=tikv, timeout_s=PATIENCE_S)
    assert report.is_ready, report.trouble
    return report
