"""The Python API: clusters as contexts, and the yard of deployments on this machine. The CLI is its first user.

    async with drillyard.cluster() as c:           # six members, proven healthy, gone when the block ends
        print(c.pd_endpoints)
        await c.kill("tikv1")
        report = await c.verify()

    with drillyard.cluster_sync(name="mine", keep=True) as c: ...

Nothing is decided here, only put together.
"""

from __future__ import annotations

from drillyard.errors import DrillyardError, EvidenceLost, Misuse, NotServed, RuntimeRefusal
from drillyard.faces.api.blocking import SyncCluster, SyncLoad, cluster_sync
from drillyard.faces.api.context import NotReady, cluster
from drillyard.faces.api.handle import Cluster
from drillyard.faces.api.wanted import Wanted
from drillyard.faces.api.yard import Yard
from drillyard.flows.inspect import Connection, Listing, LogLine, Standing
from drillyard.judge.report import Diagnosis, DownReport, Ending, Listener, MemberRow, ProofReport, Report, ResetReport
from drillyard.judge.survivability import Survivability
from drillyard.model.deployment import DEFAULT_NAME, Operation
from drillyard.model.topology import TopologyError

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
