"""Run a format 1 drill like an incident, and also alert the operator to each incident that the watcher detects."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace

from drillyard.drills.rulesets.incident.scenario import IncidentScenario
from drillyard.drills.rulesets.incident.trials import IncidentRules
from drillyard.drills.spec.drill import Drill
from drillyard.model.tape import AlertEvent
from drillyard.operators.registry import Operate
from drillyard.operators.session import SessionTerms
from drillyard.watch.watcher import EVERY_S


class FirstFormatScenario(IncidentScenario):
    max_baseline_factor = math.inf

    async def on_health_incident(self, incident: AlertEvent) -> None:
        await self.stage.alerts.forward_incident(incident)


class FirstFormatRules(IncidentRules):
    scenario = FirstFormatScenario

    def health_interval_s(self, *, is_virtual: bool) -> float:
        """In real time, the operator is waiting for the alerts that the checks raise."""
        return super().health_interval_s(is_virtual=is_virtual) if is_virtual else EVERY_S

    def complete_terms(self, drill: Drill, terms: SessionTerms, *, is_person: bool) -> SessionTerms:
        return replace(super().complete_terms(drill, terms, is_person=is_person), has_jobs=False)

    def required_actions(self, drill: Drill) -> frozenset[str]:
        """A drill whose solution a runtime cannot play may still run there."""
        return frozenset(step.action for step in drill.scenario_steps)

    def baselines(self, seed: int) -> Mapping[str, Operate]:
        return {}  # the fault is obvious, so a blind repair may well be the right one


TRIAL_RULES = FirstFormatRules()
