"""Backward compatibility: keeps the module, class and attribute names of earlier releases working.

When you move or rename something public, add it to a table here. A moved module can still be imported, and run with
`python -m`, under its old name. A module that stays in place but renames a public class calls `add_old_names`.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any, TypeVar

from drillyard.errors import RuntimeRefusal

MOVED = {  # old module -> the modules that replace it
    "asgi_server": ("system.asgi_server",),
    "drills.grading.course": ("drills.grading.history",),
    "drills.grading.ending": ("drills.rulesets.incident.ending",),
    "drills.grading.format_1": ("drills.rulesets.format_1.criteria",),
    "drills.grading.shift_events": ("drills.rulesets.shift.event_grades",),
    "drills.grading.shift_harm": ("drills.grading.store_harm",),
    "drills.recording": ("drills.trial.tape_file",),
    "drills.reports.shift_report": ("drills.rulesets.shift.reports",),
    "drills.shifts.dangers": ("drills.rulesets.shift.events.dangers",),
    "drills.shifts.degradations": ("drills.rulesets.shift.events.degradations",),
    "drills.shifts.events": ("drills.rulesets.shift.events.parts",),
    "drills.shifts.generator": ("drills.rulesets.shift.generator",),
    "drills.shifts.outages": tuple(
        f"drills.rulesets.shift.events.{name}" for name in ("outages", "losses", "pd_faults", "false_alarms")
    ),
    "drills.shifts.requests": ("drills.rulesets.shift.events.requests",),
    "drills.spec.combining": ("drills.rulesets.incident.combining",),
    "drills.spec.format_1": ("drills.rulesets.format_1.files",),
    "drills.spec.format_2": ("drills.rulesets.incident.builder",),
    "drills.trial.restarts": ("drills.rulesets.incident.restarts",),
    "drills.trial.shift_pager": ("drills.rulesets.shift.pager",),
    "drills.trial.solution_requests": ("drills.rulesets.incident.solution_requests",),
    "faces.api": ("api",),
    "faces.api.blocking": ("api.blocking",),
    "faces.api.context": ("api.context",),
    "faces.api.handle": ("api.cluster_handle",),
    "faces.api.wanted": ("api.options",),
    "faces.api.yard": ("api.yard",),
    "faces.cli": ("cli.main",),
    "faces.harbor.container": ("integrations.harbor.container",),
    "faces.inspect_tasks": ("integrations.inspect_tasks",),
    "faces.pytest_plugin": ("integrations.pytest_plugin",),
    "flows.conformance.table": ("conformance.results",),
    "flows.inspect": ("operations.status",),
    "flows.measure": ("operations.measure_outage",),
    "http_server": ("system.http_server",),
    "judge.campaigns": ("drills.reports.statistics",),
    "judge.causes.cause": ("health.causes.cause",),
    "judge.ends": ("health.exits", "health.causes.cause", "health.causes.exit_diagnosis"),
    "judge.grading": ("drills.grading", "model.tape"),
    "judge.incidents": ("health.incidents",),
    "judge.outage": ("health.outage",),
    "judge.readiness": ("health.checks",),
    "judge.report": ("health.report",),
    "judge.survivability": ("health.survivability",),
    "ledger": ("faults.ledger",),
    "member": ("model.member",),
    "model.expected": ("model.drill_expectations",),
    "model.shift_rules": ("drills.rulesets.shift.rules",),
    "observation": ("model.observation",),
    "operators.actions": ("actions.cost", "actions.parameters", "actions.table", "actions.pd", "compat"),
    "operators.audit": ("actions.audit",),
    "operators.bridge": ("operators.transports.stdio_bridge",),
    "operators.builtin.blind": ("drills.rulesets.incident.operators.blind",),
    "operators.builtin.expert": ("drills.rulesets.incident.operators.expert",),
    "operators.builtin.random_actions": ("drills.rulesets.incident.operators.random_actions",),
    "operators.builtin.rules": ("drills.rulesets.incident.operators.rules",),
    "operators.builtin.shifts.desk": ("drills.rulesets.shift.operators.desk",),
    "operators.builtin.shifts.expert": ("drills.rulesets.shift.operators.expert",),
    "operators.causes": ("health.causes.catalogue",),
    "operators.desk": ("operators.session",),
    "operators.door": ("actions.requests", "actions.executor"),
    "operators.shift_task": ("drills.rulesets.shift.task",),
    "operators.shift_tools": ("drills.rulesets.shift.tools",),
    "operators.table": ("operators.registry",),
    "operators.task": ("drills.rulesets.incident.task",),
    "outage_clients": ("probes.outage_clients",),
    "report": ("health.report",),
    "resize": ("model.resize",),
    "scope": ("access",),
    "tape": ("model.tape", "drills.trial.tape_file"),
    "topology": ("model.topology",),
    "topology_file": ("inputs.topology_file",),
    "waiting": ("system.waiting",),
}
RENAMED = {  # current name -> old name
    "ActionCost": "Cost",
    "ActionExecutor": "Door",
    "ActionResult": "Answer",
    "Alert": "Page",
    "AlertEvent": "PageEvent",
    "AllowedChanges": "Allowed",
    "CheckStatus": "Status",
    "ClusterOptions": "Wanted",
    "ClusterStatus": "Picture",
    "ConformanceCheck": "Check",
    "ConformanceResult": "Result",
    "ConformanceRow": "Row",
    "ContainerNetwork": "Network",
    "CriticalMember": "Loss",
    "DeploymentList": "Listing",
    "DeploymentStatus": "Standing",
    "Disruption": "Strike",
    "EventKind": "Happened",
    "FailureTolerance": "Margin",
    "GoalState": "Goal",
    "GradingCriteria": "Expected",
    "GradingMode": "Grading",
    "GroundTruth": "Truth",
    "HealthCheck": "Gate",
    "HealthCheckRow": "GateRow",
    "HistoryWriteFailed": "HistoryLost",
    "HistoryWriter": "History",
    "IncidentChange": "Change",
    "InjectedFault": "Injected",
    "LeaderMove": "Move",
    "LoadResult": "LoadEnd",
    "LostQuorums": "Quorums",
    "OperationContext": "Scope",
    "OperatorSession": "Desk",
    "OutageRequest": "Order",
    "ParameterType": "Type",
    "Problem": "Trouble",
    "ProgressListener": "Listener",
    "ReportOutcome": "Ending",
    "Resolution": "Closing",
    "ResolutionEvent": "ClaimEvent",
    "RunningLoad": "Running",
    "SafetyViolation": "Harm",
    "SavedEvidence": "Saved",
    "ServiceGap": "Gap",
    "ServiceObjective": "Objective",
    "TapeEventKind": "Kind",
    "TimeLimits": "Limits",
    "TimelineEntry": "Entry",
    "TopologyProblem": "Problem",
    "TrialHistory": "Course",
    "TrialTimes": "Clocks",
    "UndoneBy": "By",
    "UnmetCondition": "Lack",
    "WorkloadProperties": "Core",
    "events_of_type": "all_of",
    "find_trial_event": "trial_of",
    "first_event_of_type": "first_of",
    "poll_until": "until",
    "read_entries": "entries",
    "read_header": "about",
    "run_shielded": "to_its_end",
}
ATTRIBUTES = {  # for each class: old name -> current name
    "Cluster": {"door": "executor"},
    "OperatorSession": {"door": "executor", "ring": "notify"},
}

C = TypeVar("C", bound=type)


def old_names_of(names: Container[str]) -> dict[str, str]:
    """Return a mapping from old name to current name, for those of `names` that were renamed."""
    return {old: new for new, old in RENAMED.items() if new in names}


def add_old_names(namespace: dict[str, Any]) -> None:
    """Add an alias to a module's globals for each renamed class or function in them."""
    for old, new in old_names_of(namespace).items():
        namespace.setdefault(old, namespace[new])
    if "__all__" in namespace:
        namespace["__all__"] = [*namespace["__all__"], *old_names_of(namespace["__all__"])]


def with_old_attributes(owner: C) -> C:
    """Class decorator that adds aliases for the class's renamed attributes."""
    for old, new in ATTRIBUTES.get(owner.__name__, {}).items():
        setattr(owner, old, getattr(owner, new))
    if owner.__name__ == "ActionExecutor":
        setattr(owner, "hands", property(lambda executor: Hands(executor.cluster)))  # noqa: B010
    return owner


class LegacyEventConstructor(type):
    """Metaclass that supports the old call `TapeEvent(at, kind, fields)` by building the subclass for `kind`."""

    def __call__(cls, *given: Any, **named: Any) -> Any:
        if cls.__name__ != "TapeEvent":
            return super().__call__(*given, **named)
        named |= dict(zip(("at", "kind", "fields"), given, strict=False))
        kind = import_module("drillyard.model.tape").EVENTS[named["kind"]]
        return import_module("msgspec").convert({**named.get("fields", {}), "at": named["at"]}, kind)


def find_old_module(name: str) -> ModuleSpec | None:
    """Return an import spec if `name` is a module that has moved, or a package that contained one."""
    relative = name.removeprefix("drillyard.")
    is_package = any(old.startswith(f"{relative}.") for old in MOVED)
    if relative not in MOVED and not is_package:
        return None
    return ModuleSpec(name, _OldModuleLoader(MOVED.get(relative, ())), origin=__file__, is_package=is_package)


class _OldModuleLoader(Loader):
    def __init__(self, replacements: tuple[str, ...]) -> None:
        self._replacements = [f"drillyard.{name}" for name in replacements]

    def exec_module(self, module: ModuleType) -> None:
        namespace = vars(module)
        for replacement in self._replacements:
            for name, value in vars(import_module(replacement)).items():
                if not name.startswith("__") or name == "__all__":
                    namespace[name] = value
        add_old_names(namespace)
        if module.__name__ == "drillyard.operators.actions":
            namespace["ACTIONS"] = module.actions()

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m OLD_NAME` runs."""
        source = f"import runpy; runpy.run_module({self._replacements[0]!r}, run_name='__main__', alter_sys=True)"
        return compile(source, name, "exec")


# ---- Adapter for the old `Door.hands` interface, on top of `ClusterAccess` ----

Failed = RuntimeRefusal


@dataclass(frozen=True, slots=True)
class MemberView:
    name: str
    role: str
    state: str
    store_id: int = 0


@dataclass(frozen=True, slots=True)
class View:
    members: tuple[MemberView, ...]
    pd_may_fail: int | None = None
    tikv_may_fail: int | None = None
    critical: frozenset[str] = frozenset()

    def member(self, name: str) -> MemberView | None:
        return next((member for member in self.members if member.name == name), None)


@dataclass(frozen=True, slots=True)
class Hands:
    cluster: Any

    async def view(self) -> View:
        found = await self._run("members")
        members = tuple(
            MemberView(row["name"], row["role"], row["state"], row["store_id"] or 0) for row in found["members"]
        )
        return View(members, found["may_fail"]["pd"], found["may_fail"]["tikv"], frozenset(found["must_not_fail"]))

    async def operate(self, member: str, operation: str) -> Any:
        return (await self._run(operation, member)).state

    async def pd(self, method: str, path: str, body: object = None) -> Any:
        return await self.cluster.pd.request(method, path, body)

    async def logs(self, member: str, lines: int) -> Any:
        return await self._run("logs", member, lines)

    async def metrics(self, member: str) -> Any:
        one = (await self.cluster.refresh()).member(member)
        return (await self.cluster.ask(one, "GET", "/metrics")).body.decode(errors="replace")

    async def old_locks(self, older_s: float, *, ends: bool = False) -> Any:
        return await self._run("end-transactions" if ends else "locks", older_s)

    async def _run(self, action: str, *arguments: object) -> Any:
        return await import_module("drillyard.actions.table").action_named(action).run(self.cluster, *arguments)
