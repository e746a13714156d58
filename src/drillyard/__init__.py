"""Drillyard: start a TiKV cluster, check its health, inject faults, and grade whoever operates it.

Start with `cluster` or `cluster_sync`. The public names are loaded on first use, because every emulated server
imports this package and has to start quickly.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any

_EXPORTS = {  # module -> the public names that it defines
    "actions.cost": ("ActionCost",),
    "actions.executor": ("ActionExecutor",),
    "actions.requests": ("ActionResult", "Outcome", "Policy", "Prediction", "Request"),
    "api.campaigns": ("load_campaign", "read_tape"),
    "api.suites": ("list_drills",),
    "campaigns.records": ("TrialKey", "TrialResult"),
    "campaigns.summary": ("CampaignSummary", "CampaignTrial", "OperatorComparison", "OperatorStats"),
    "drills.reports.statistics": ("ScoreComparison",),
    "drills.grading.charges": ("Charges",),
    "drills.grading.prices.items": ("PriceCategory", "PricedItem"),
    "drills.grading": ("TrialTimes", "Grade", "GradeResult", "Score"),
    "drills.replay": ("Replay",),
    "drills.run": ("GradedTrial",),
    "errors": (
        "Busy",
        "OutOfDiskSpace",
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
        "ClusterFinding",
        "UncheckedRule",
        "Severity",
        "Connection",
        "DEFAULT_NAME",
        "Diagnosis",
        "DownReport",
        "DrillyardError",
        "ReportOutcome",
        "EvidenceLost",
        "ProgressListener",
        "DeploymentList",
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
        "DeploymentStatus",
        "Survivability",
        "SyncCluster",
        "SyncLoad",
        "TopologyError",
        "ClusterOptions",
        "Yard",
        "cluster",
        "cluster_sync",
    ),
    "faults.fault": ("Fault", "InjectedFault"),
    "faults.ledger": ("FaultState",),
    "conformance.results": ("ConformanceCheck", "ConformanceReport", "ConformanceResult", "ConformanceRow"),
    "operations.measure_outage": ("OutageRequest", "OutageReport"),
    "health.causes.cause": ("Cause",),
    "health.incidents": ("IncidentChange", "Finding", "Incident", "IncidentEvent", "Symptom"),
    "health.outage": ("ServiceGap", "LeaderMove", "Outage", "Disruption"),
    "health.checks": ("HealthCheck", "UnmetCondition", "Readiness", "CheckStatus", "Verdict"),
    "health.report": ("TimelineEntry", "HealthCheckRow", "EventKind", "ClusterStatus", "SavedEvidence", "Problem"),
    "health.survivability": ("CriticalMember", "FailureTolerance", "LostQuorums"),
    "load.control": ("LoadResult", "RunningLoad"),
    "load.plan": ("LoadPlan",),
    "operations.chaos": ("ChaosFault", "ChaosLog"),
    "load.properties": ("WorkloadProperties",),
    "model.deployment": ("TiFlashStore",),
    "model.drill_expectations": ("Resolution",),
    "model.tape": (
        "ActionEvent",
        "ResolutionEvent",
        "CrashEvent",
        "DetectionEvent",
        "DiagnosisEvent",
        "EndEvent",
        "FaultEvent",
        "HealthEvent",
        "HintEvent",
        "TapeEventKind",
        "TimeLimits",
        "LoadEvent",
        "AlertEvent",
        "ReadyEvent",
        "TapeEvent",
        "TrialEvent",
        "GroundTruth",
    ),
    "operators.session": ("OperatorSession", "Alert"),
    "operators.registry": ("Operator", "OperatorOptions"),
    "training.async_environment": ("AsyncEnvironment",),
    "training.environment": ("Environment", "VoidTrial"),
    "training.episode_tape": ("EpisodeTape",),
    "training.steps": ("Step", "ToolCall"),
    "watch.finding_tracker": ("FindingsUpdate", "FindingEvent", "TrackedFinding"),
    "watch.watcher": ("Health",),
}
__version__ = "0.16.0"


def __getattr__(name: str) -> Any:
    for module, names in _EXPORTS.items():
        if name in names:
            return getattr(import_module(f"drillyard.{module}"), name)
    if name == "__all__" or name[:1].isupper():  # importing a submodule also ends up here, and must stay cheap
        current = [name for names in _EXPORTS.values() for name in names]
        old = import_module("drillyard.compat").old_names_of(current)
        if name == "__all__":
            return [*current, *old]
        if name in old:
            return __getattr__(old[name])
    raise AttributeError(f"module 'drillyard' has no attribute {name!r}")


class _MovedModules:
    """Import hook for old module names. It comes last, so Python consults it only for modules that do not exist."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> Any:
        return import_module("drillyard.compat").find_old_module(name) if name.startswith("drillyard.") else None


sys.meta_path.append(_MovedModules)
