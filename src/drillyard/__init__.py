"""Drillyard: a six-node TiKV cluster on one machine, proven healthy from outside.

Importing this package imports nothing else; the public names are loaded when they are first used, because six
members pay for every import.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any

_HOMES = {  # the public names, by the module that has them
    "actions.cost": ("Cost",),
    "actions.executor": ("ActionExecutor",),
    "actions.requests": ("Answer", "Outcome", "Policy", "Prediction", "Request"),
    "drills.grading": ("Clocks", "Grade", "GradeResult", "Score"),
    "drills.replay": ("Replay",),
    "drills.run": ("GradedTrial",),
    "errors": (
        "Busy",
        "ExecutableUnusable",
        "KeeperFailed",
        "NoSuchDeployment",
        "NoSuchMember",
        "NotAllowed",
        "NotSupported",
        "OtherRelease",
        "PlanDiffers",
        "PlanUnreadable",
        "PortTaken",
        "StartRefused",
        "WrongState",
    ),
    "api": (
        "Cluster",
        "Connection",
        "DEFAULT_NAME",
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
    ),
    "faults.fault": ("Fault", "Injected"),
    "faults.ledger": ("FaultState",),
    "conformance.results": ("Check", "ConformanceReport", "Result", "Row"),
    "operations.measure_outage": ("Order", "OutageReport"),
    "health.causes.cause": ("Cause",),
    "health.incidents": ("Change", "Finding", "Incident", "IncidentEvent", "Symptom"),
    "health.outage": ("Gap", "Move", "Outage", "Strike"),
    "health.checks": ("Gate", "Lack", "Readiness", "Status", "Verdict"),
    "health.report": ("Entry", "GateRow", "Happened", "Picture", "Saved", "Trouble"),
    "health.survivability": ("Loss", "Margin", "Quorums"),
    "load.control": ("LoadEnd", "Running"),
    "load.plan": ("LoadPlan",),
    "load.properties": ("Core",),
    "model.deployment": ("TiFlashStore",),
    "model.tape": (
        "ActionEvent",
        "ClaimEvent",
        "CrashEvent",
        "DiagnosisEvent",
        "EndEvent",
        "FaultEvent",
        "HealthEvent",
        "Kind",
        "Limits",
        "LoadEvent",
        "PageEvent",
        "ReadyEvent",
        "TapeEvent",
        "TrialEvent",
        "Truth",
    ),
    "operators.session": ("OperatorSession", "Page"),
    "operators.registry": ("Operator", "OperatorOptions"),
    "watch.watcher": ("Health",),
}
__all__ = [name for names in _HOMES.values() for name in names]
__version__ = "0.1.0"


def __getattr__(name: str) -> Any:
    for home, names in _HOMES.items():
        if name in names:
            return getattr(import_module(f"drillyard.{home}"), name)
    raise AttributeError(f"module 'drillyard' has no attribute {name!r}")


class _MovedModules:
    """Asked last, so only for modules that do not exist."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> Any:
        return import_module("drillyard.released").find_old_module(name) if name.startswith("drillyard.") else None


sys.meta_path.append(_MovedModules)
