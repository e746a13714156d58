"""Runs a test's steps on a virtual cluster."""

import asyncio
from dataclasses import replace

from drillyard.access import OperationContext
from drillyard.health.report import ReportOutcome
from drillyard.operations.up import up
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.virtual import world


def on_virtual_cluster(home, steps, topology=None, seed=1):
    """Start a virtual cluster, wait until it is healthy, and return the result of `await steps(cluster)`."""

    async def work(scope):
        async with scope.open_cluster("test") as cluster:
            report = await up(cluster, UpRequest("test", topology, timeout_s=300, runtime="virtual"))
            assert report.ending is ReportOutcome.OK, report.trouble
            return await steps(cluster)

    async def run():
        with world.create(home, seed) as made:
            return await made.run(
                work(
                    replace(OperationContext.for_home(home), runtime=RuntimeDispatcher(made.home, virtual=made.runtime))
                )
            )

    return asyncio.run(run())
