"""The public Python API. The command line is built on it.

    async with drillyard.cluster() as c:  # six healthy members, removed when the block exits
        print(c.pd_endpoints)
        await c.kill("tikv1")
        report = await c.verify()

    with drillyard.cluster_sync(name="mine", keep=True) as c: ...

This package is a thin layer over `operations`, `actions`, `faults` and `drills`, which contain the logic.
"""

from __future__ import annotations

from drillyard.api.blocking import SyncCluster, SyncLoad, cluster_sync
from drillyard.api.cluster_handle import Cluster
from drillyard.api.context import NotReady, cluster
from drillyard.api.options import ClusterOptions
from drillyard.api.yard import Yard
from drillyard.errors import DrillyardError, EvidenceLost, Misuse, NotServed, RuntimeRefusal
from drillyard.health.findings.finding import ClusterFinding, Severity, UncheckedRule
from drillyard.health.report import (
    Diagnosis,
    DownReport,
    MemberRow,
    ProgressListener,
    ProofReport,
    Report,
    ReportOutcome,
    ResetReport,
)
from drillyard.health.survivability import Survivability
from drillyard.model.deployment import DEFAULT_NAME, Operation
from drillyard.model.topology import TopologyError
from drillyard.operations.status import Connection, DeploymentList, DeploymentStatus, LogLine

__all__ = [
    "DEFAULT_NAME",
    "Cluster",
    "ClusterFinding",
    "ClusterOptions",
    "Connection",
    "DeploymentList",
    "DeploymentStatus",
    "Diagnosis",
    "DownReport",
    "DrillyardError",
    "EvidenceLost",
    "LogLine",
    "MemberRow",
    "Misuse",
    "NotReady",
    "NotServed",
    "Operation",
    "ProgressListener",
    "ProofReport",
    "Report",
    "ReportOutcome",
    "ResetReport",
    "RuntimeRefusal",
    "Severity",
    "Survivability",
    "SyncCluster",
    "SyncLoad",
    "TopologyError",
    "UncheckedRule",
    "Yard",
    "cluster",
    "cluster_sync",
]
