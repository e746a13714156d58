"""The rules for running an incident, in which the operator has every action."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from drillyard.drills.rulesets.contract.trials import HarnessDefaults, SessionRequest, Solver, TrialRules
from drillyard.drills.rulesets.incident.operators import blind, expert, random_actions, rules
from drillyard.drills.rulesets.incident.scenario import IncidentScenario
from drillyard.drills.rulesets.incident.solution_requests import generate_solution_requests
from drillyard.drills.rulesets.incident.task import PERSON_INSTRUCTIONS, task_text
from drillyard.drills.spec.drill import Drill
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.health.causes.catalogue import CAUSES
from drillyard.operators.registry import Operate
from drillyard.operators.session import BuiltInOperator, SessionTerms
from drillyard.operators.standard_tools import STANDARD_TOOLS
from drillyard.operators.tools import SessionTools

_BUILT_IN_OPERATORS: Mapping[str, BuiltInOperator] = {
    "rules": lambda session, seed: rules.operate(session),
    "expert": lambda session, seed: expert.operate(session),
    "random": lambda session, seed: random_actions.make_operator(seed)(session),
    "blind": lambda session, seed: blind.operate(session),
    "reflex": lambda session, seed: blind.operate(session),
}


class IncidentRules(TrialRules):
    scenario = IncidentScenario
    toolset = STANDARD_TOOLS
    harness_defaults = HarnessDefaults(max_messages=400, agent_timeout_s=3600, gives_partial_credit=False)
    state_interval_s = 1.5

    def health_interval_s(self, *, is_virtual: bool) -> float:
        return 3.0  # checking every second would use more CPU than the load

    def causes(self, drill: Drill) -> Mapping[str, str]:
        return {**CAUSES, **drill.causes}

    def complete_terms(self, drill: Drill, terms: SessionTerms, *, is_person: bool) -> SessionTerms:
        task = task_text(
            drill.expected.grading,
            needs_closing=bool(drill.expected.closings),
            time_s=min(drill.limits.diagnose_s, drill.limits.restore_s),
            calls=terms.calls,
            is_virtual=terms.is_virtual,
        )
        return replace(
            terms,
            task=task,
            has_jobs=True,
            built_in_operators=_BUILT_IN_OPERATORS,
            person_instructions=PERSON_INSTRUCTIONS,
        )

    def create_solver(self, drill: Drill, tape: LiveTape) -> Solver:
        requests = generate_solution_requests(drill, tape)

        async def next_request(tools: SessionTools) -> SessionRequest | None:
            return next(requests, None)

        return next_request

    def baselines(self, seed: int) -> Mapping[str, Operate]:
        return {
            "random": partial(random_actions.take_random_actions, seed=seed),
            "blind": blind.try_every_repair,
            "restart everything": blind.restart_everything,
        }


TRIAL_RULES = IncidentRules()
