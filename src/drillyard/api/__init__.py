"""The Python API: clusters as contexts, and the yard of deployments on this machine. The CLI is its first user.

    async with drillyard.cluster() as c:           # six members, proven healthy, gone when the block ends
        print(c.pd_endpoints)
        await c.kill("tikv1")
        report = await c.verify()

    with drillyard.cluster_sync(name="mine", keep=True) as c: ...

Nothing is decided here, only put together.
"""

from __future__ import annotations

from drillyard.api.blocking import SyncCluster, SyncLoad, cluster_sync
from drillyard.api.cluster_handle import Cluster
from drillyard.api.context import NotReady, cluster
from drillyard.api.options import Wanted
from drillyard.api.yard import Yard
from drillyard.errors import DrillyardError, EvidenceLost, Misuse, NotServed, RuntimeRefusal
from drillyard.health.report import Diagnosis, DownReport, Ending, Listener, MemberRow, ProofReport, Report, ResetReport
from drillyard.health.survivability import Survivability
from drillyard.model.deployment import DEFAULT_NAME, Operation
from drillyard.model.topology import TopologyError
from drillyard.operations.status import Connection, Listing, LogLine, Standing

__all__ = [
    "DEFAULT_NAME",
    "Cluster",
    "Connection",
    "Diagnosis",
    "DownReport",
    "DrillyardError",
    "Ending",
    "EvidenceLost",
    "Listener",
    "Listing",
    "LogLine",
    "MemberRow",
    "Misuse",
    "NotReady",
    "NotServed",
    "Operation",
    "ProofReport",
    "Report",
    "ResetReport",
    "RuntimeRefusal",
    "Standing",
    "Survivability",
    "SyncCluster",
    "SyncLoad",
    "TopologyError",
    "Wanted",
    "Yard",
    "cluster",
    "cluster_sync",
]
