"""Play an incident: wait for a healthy cluster, run the phases, fire the alert, and end once the result is certain."""

from __future__ import annotations

import asyncio

from drillyard.drills.grading import mitigation, permissions
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.contract.trials import Scenario
from drillyard.drills.rulesets.incident import ending
from drillyard.drills.rulesets.incident.alert import DrillAlert
from drillyard.drills.rulesets.incident.restarts import run_restart_check
from drillyard.drills.trial.setup import HEALTHY_TIMEOUT_S, TrialAborted, ensure_pd_leader
from drillyard.model.tape import HealthEvent, LoadEvent, ResolutionEvent
from drillyard.operators.transcript import USAGE_TIMEOUT_S


class IncidentScenario(Scenario):
    # Latency before the fault may be at most this multiple of the drill's threshold for slow requests.
    max_baseline_factor = 2.0
    _is_alert_pending = True  # until the first phase has run and the alert has fired

    async def play(self) -> None:
        stage, drill = self.stage, self.stage.drill
        await self._wait_until_healthy(is_settled=False)
        first, *others = sorted(drill.phases, key=lambda one: (not one.is_unconditional, one.after_s))
        await asyncio.sleep(first.after_s)
        await ensure_pd_leader(stage.cluster, drill.setup.pd_leader)
        await self._wait_until_healthy(is_settled=True)
        began = stage.tape.now() - first.after_s
        await stage.run_phase(first)
        if any(not fault.is_noise for fault in first.faults) and not stage.tape.recorder.history.faults:
            raise TrialAborted("the fault had no effect")
        for _ in range(drill.opening - 1):
            await stage.run_phase(others.pop(0))
        stage.schedule_phases(others, began)
        if drill.page is not None:
            alert = DrillAlert(drill.page, stage)
            await alert.fire_when_due()
            if drill.page.closes:
                stage.start_task(alert.follow_symptom())
        self._is_alert_pending = False

    def is_over(self, history: TrialHistory) -> bool:
        stage = self.stage
        is_due = self._is_alert_pending or stage.has_due_phase(history)
        has_more = is_due or stage.injector.has_timed_faults or self._is_waiting_for_usage(history)
        activity = ending.TrialActivity(
            stage.exited_at, stage.session.executor.is_changing, has_more, stage.plan.ends_at_harm
        )
        return ending.is_over(history, stage.tape.now(), activity)

    async def check_repair(self) -> None:
        stage = self.stage
        await run_restart_check(stage.tape, stage.injector, stage.observer, stage.dismiss_operator)

    def _is_waiting_for_usage(self, history: TrialHistory) -> bool:
        """True if the agent is writing its last message. On virtual time it never is, because it counts as exited.

        The wait must not give a repair more time, so it needs a service that is already restored.
        """
        stage, resolution = self.stage, history.first_event(ResolutionEvent)
        is_recent = resolution is not None and stage.tape.now() < resolution.at + USAGE_TIMEOUT_S
        is_writing = is_recent and stage.exited_at is None and stage.session.transcript.is_usage_pending
        return is_writing and mitigation.restored_at(history) is not None

    async def _wait_until_healthy(self, *, is_settled: bool) -> None:
        """Wait until the cluster is healthy under load. Raises `TrialAborted` on timeout.

        If `is_settled` is True, also wait for low latency. A cluster that is already slow would mask the fault, or
        make the drill impossible to pass.
        """
        tape = self.stage.tape
        most_ms = self.max_baseline_factor * self.stage.drill.expected.objective.slow_ms

        def find_health_problem(history: TrialHistory) -> str:
            if permissions.find_disallowed_changes(history, is_final=False):
                raise TrialAborted("the operator changed the cluster before the incident")
            health, load = history.events(HealthEvent), history.events(LoadEvent)
            is_good = bool(health and load) and health[-1].is_ready and load[-1].is_served
            if not is_good or (is_settled and not mitigation.was_healthy(history, tape.now(), stalls=0)):
                return f"the cluster was not healthy under load within {HEALTHY_TIMEOUT_S:.0f} s"
            if is_settled and (took_ms := mitigation.baseline_latency_ms(history, tape.now())) > most_ms:
                return f"the machine is too busy for this drill: requests take {took_ms:.0f} ms without any fault"
            return ""

        is_healthy = await tape.wait_until(lambda history: not find_health_problem(history), HEALTHY_TIMEOUT_S)
        if not is_healthy and (problem := find_health_problem(tape.recorder.history)):
            raise TrialAborted(problem)
