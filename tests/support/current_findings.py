from drillyard.operations.findings import collect_findings
from drillyard.operations.up import verify


async def current_findings(cluster):
    return await collect_findings(cluster, (await verify(cluster)).trouble)
