"""Attach an externally managed cluster, and report what else uses it and whether this machine can reach it."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.health.causes.addresses import diagnose_addresses
from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.model.deployment import Deployment, TidbPresence
from drillyard.operations.status import DeploymentStatus, runtime_status
from drillyard.runtimes.contract import AttachRequest

ETCD_PREFIXES = {"log backup": "/tidb/br-stream/info/", "TiCDC": "/tidb/cdc/"}


async def attach(cluster: ClusterAccess, request: AttachRequest) -> DeploymentStatus:
    await cluster.runtime.attach(request)
    async with cluster:
        status = await runtime_status(cluster)
        return replace(status, findings=_address_findings(cluster.deployment), used_by=await _find_users(cluster))


async def _find_users(cluster: ClusterAccess) -> tuple[str, ...]:
    deployment = cluster.deployment
    found = {"TiDB": deployment.tidb is TidbPresence.PRESENT}
    if found["TiDB"]:  # otherwise, there are no keys under /tidb/
        results = await asyncio.gather(*(_has_keys(cluster, prefix) for prefix in ETCD_PREFIXES.values()))
        found |= zip(ETCD_PREFIXES, results, strict=True)
    found |= {"TiFlash": bool(deployment.tiflash), "transactional clients": bool(deployment.has_txn_data)}
    return tuple(name for name, is_present in found.items() if is_present)


async def _has_keys(cluster: ClusterAccess, prefix: str) -> bool:
    from drillyard.clients.etcd import prefix_range

    with suppress(CallFailed):
        found = await cluster.request_etcd("kv/range", {**prefix_range(prefix), "keys_only": True, "limit": 1})
        return bool(found.get("kvs"))
    return False


def _address_findings(deployment: Deployment) -> tuple[ClusterFinding, ...]:
    if (cause := diagnose_addresses(deployment.members)) is None:
        return ()
    threshold, evidence = "every advertised address accepts connections", "pd-ctl health; pd-ctl store"
    return (
        ClusterFinding(
            cause.name, Severity.CRITICAL, cause.members, cause.text, threshold, evidence, cause.fix, cause.data
        ),
    )
