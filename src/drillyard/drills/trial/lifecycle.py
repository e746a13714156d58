"""Run a trial from start to finish: one drill and one operator on a dedicated cluster.

The trial starts and verifies the cluster, applies the drill's setup and starts the load. It then records events while
the scenario of the drill's ruleset runs the phases, alerts the operator and decides when the trial is over. Finally it
undoes the faults, and the load generator checks for lost data.

This process owns the cluster, so if the trial is killed, the next command removes the cluster. Damage that the
operator does to the cluster is graded and never raises an exception here.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

from drillyard.access import ClusterAccess, OperationContext
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.drills.grading import provider_outage, safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.operator_output import TRANSCRIPT
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.trial import external_changes
from drillyard.drills.trial.options import build_session_terms
from drillyard.drills.trial.public_view import publish_trial_status
from drillyard.drills.trial.retired_stores import stop_retired_stores
from drillyard.drills.trial.setup import HEALTHY_TIMEOUT_S, TrialAborted, set_up
from drillyard.drills.trial.stage import SHUTDOWN_TIMEOUT_S, TrialPlan, TrialStage
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.errors import DrillyardError, NoSuchDeployment
from drillyard.faults import inject
from drillyard.faults.ledger import Ledger, opened
from drillyard.health.report import ReportOutcome
from drillyard.load.control import LoadFailed, RunningLoad
from drillyard.model.tape import (
    BY_DRILL,
    CLUSTER_DOWN,
    KILL_LOAD,
    UNDONE,
    DiagnosisEvent,
    EndEvent,
    FaultEvent,
    ReadyEvent,
)
from drillyard.operations import operate
from drillyard.operations.run_load import run_load_generator
from drillyard.operations.up import up, verify
from drillyard.operators.session import OperatorSession
from drillyard.operators.transcript import TranscriptWriter
from drillyard.runtimes.registry import entry_named
from drillyard.runtimes.trial_lock import hold_trial_lock
from drillyard.system.waiting import run_shielded

MAX_IN_FLIGHT = 64  # maximum number of load operations in flight
PRELOAD_TIMEOUT_S = 300.0
FAILED_SHUTDOWN_TIMEOUT_S = 5.0  # shorter timeout for clean-up and the data check once the trial has failed


async def run(scope: OperationContext, plan: TrialPlan, tape: LiveTape) -> None:
    """Run the trial and record its events on `tape`, which must already contain the header.

    Raises DrillyardError if the cluster request is rejected.
    """
    if not plan.drill.has_own_rate and (rate := entry_named(plan.request.runtime).drill_rate):
        plan = replace(plan, drill=replace(plan.drill, load=replace(plan.drill.load, rate=rate)))
    try:
        async with scope.open_cluster(plan.request.name) as cluster, _running_cluster(cluster, plan):
            with opened(cluster.home) as ledger:
                trial = _Trial(cluster, plan, tape, ledger)
                await trial.run_setup_steps()
                async with _running_load(cluster, plan) as load:
                    await trial.run(load)
    except TrialAborted as error:  # setup failed before the load was running
        tape.add(EndEvent(broken=str(error)))


@asynccontextmanager
async def _running_cluster(cluster: ClusterAccess, plan: TrialPlan) -> AsyncIterator[None]:
    runtime, name = cluster.runtime, cluster.name
    with runtime.own_cluster(name):
        try:
            report = await up(cluster, plan.request)
            if report.ending is not ReportOutcome.OK:
                raise TrialAborted(f"the cluster did not become healthy: {report.trouble and report.trouble.text}")
            with hold_trial_lock(runtime.home.directory(name)):
                await set_up(cluster, plan.drill)
                yield
        finally:
            if runtime.home.is_owned(name) and runtime.load_plan(name) is not None:
                # A virtual cluster's home directory is temporary, so there is no point in saving evidence there.
                has_own_home = entry_named(plan.request.runtime).is_virtual
                await run_shielded(operate.down(cluster, delete_data=True, saves_evidence=not has_own_home))


@asynccontextmanager
async def _running_load(cluster: ClusterAccess, plan: TrialPlan) -> AsyncIterator[RunningLoad]:
    async with run_load_generator(
        cluster, replace(plan.drill.load, threads=MAX_IN_FLIGHT, history=str(plan.history))
    ) as load:
        try:
            await asyncio.wait_for(load.ready(), PRELOAD_TIMEOUT_S)
        except TimeoutError:
            raise TrialAborted(f"the load did not start within {PRELOAD_TIMEOUT_S:.0f} s") from None
        except LoadFailed as failed:
            raise TrialAborted(f"the load did not start: {failed}") from failed
        yield load


def _create_session(cluster: ClusterAccess, plan: TrialPlan, tape: LiveTape) -> OperatorSession:
    drill, rules = plan.drill, trial_rules_for(plan.drill.expected)
    is_virtual = entry_named(plan.request.runtime).is_virtual
    terms = build_session_terms(drill, plan.output, is_virtual=is_virtual, is_person=plan.operator.is_person)
    session = OperatorSession(
        ActionExecutor(cluster, Policy.ALL),
        rules.causes(drill),
        members=drill.setup.members,
        on_record=tape.add,
        terms=replace(terms, current_members=lambda: [one.name for one in cluster.deployment.members]),
        clock=tape.now,
    )
    session.hidden_path = tape.recorder.hidden_path
    if is_virtual:
        session.call_delay_s = rules.call_delay_s
    if plan.operator.is_client:
        session.transcript = TranscriptWriter(plan.output.with_suffix(TRANSCRIPT), tape.now)
    return session


class _Trial:
    def __init__(self, cluster: ClusterAccess, plan: TrialPlan, tape: LiveTape, ledger: Ledger) -> None:
        self._cluster = cluster
        self._plan = plan
        self._drill = plan.drill
        self._tape = tape
        self._rules = trial_rules_for(plan.drill.expected)
        self._session = _create_session(cluster, plan, tape)
        self._stage = TrialStage(cluster, plan, tape, ledger, self._session)
        self._injector = self._stage.injector
        self._observer = self._stage.observer
        self._scenario = self._rules.scenario(self._stage)

    async def run_setup_steps(self) -> None:
        if self._drill.setup.steps:
            self._observer.is_staging = True
            reading = asyncio.create_task(self._observer.follow_state(self._rules.state_interval_s))
            try:
                await self._injector.run_steps(self._drill.setup.steps)
                await verify(self._cluster.without_progress(), HEALTHY_TIMEOUT_S)
            finally:
                reading.cancel()

    async def run(self, load: RunningLoad) -> None:
        broken = ""
        try:
            await self._start_observers_and_operator(load)
            await self._run_until_over()
            await self._scenario.check_repair()
        except (TrialAborted, DrillyardError) as error:
            broken = str(error)
        finally:
            has_failed = bool(broken or safety.find_irreversible_harm(self._tape.recorder.history))
            await self._stage.cancel_tasks(FAILED_SHUTDOWN_TIMEOUT_S if has_failed else SHUTDOWN_TIMEOUT_S)
        if not await self._is_cluster_up():
            members = self._drill.setup.members
            self._tape.add(external_changes.external_action_event(CLUSTER_DOWN, {}, takes_away=members))
            await load.kill()
            self._tape.add(EndEvent(broken="the cluster was taken down"))
            return
        await self._finish(load, broken, has_failed)

    async def _start_observers_and_operator(self, load: RunningLoad) -> None:
        stage, observer, terms = self._stage, self._observer, self._session.terms
        await observer.read_state(is_whole=True)
        observer.is_staging = False
        # A real clock that runs whatever happens must not start before the operator is there.
        starts_early = self._rules.has_fixed_length and not terms.is_virtual
        if starts_early:
            stage.start_operator()
            await stage.wait_for_operator_to_connect()
        self._tape.start_clock()
        self._tape.add(ReadyEvent(rate=self._drill.load.rate or 0, keys=self._drill.load.keys or 0))
        health_interval_s = self._rules.health_interval_s(is_virtual=terms.is_virtual)
        for work in (
            observer.follow_load(load),
            observer.follow_health(health_interval_s, self._scenario.on_health_incident),
            observer.follow_members(self._session.executor.was_operating),
            observer.follow_ledger(),
            observer.follow_audit(),
            stop_retired_stores(self._cluster, self._tape, self._injector, observer),
            publish_trial_status(
                self._cluster.deployment.directory,
                self._tape,
                terms.task,
                self._cluster.clock.now(),
                asks_for_diagnosis=self._rules.asks_for_diagnosis(self._drill),
            ),
        ):
            stage.start_task(work)
        if not starts_early:
            stage.start_operator()

    async def _run_until_over(self) -> None:
        """Play the scenario and wait until the trial ends. Re-raises the first error from a background task."""
        stage = self._stage

        async def play() -> None:
            await stage.wait_for_operator_to_connect()
            await self._scenario.play()

        ends = {
            stage.start_task(self._tape.wait_until(self._is_over)),
            stage.start_task(self._observer.follow_state(self._rules.state_interval_s)),
        }
        stage.start_task(play())
        await asyncio.wait([*ends, stage.failure], return_when=asyncio.FIRST_COMPLETED)
        if stage.failure.done():
            raise stage.failure.result()

    def _is_over(self, history: TrialHistory) -> bool:
        if self._session.is_abandoned and self._plan.operator.is_told:
            return True
        # Only a trial in which the operator has done nothing can be given up without seeing how it ends.
        has_changed = bool(history.mutating_actions) or self._session.executor.is_changing
        has_acted = has_changed or bool(history.events(DiagnosisEvent))
        if not has_acted and (excuse := provider_outage.describe_excuse(history)):
            raise TrialAborted(excuse)
        return self._scenario.is_over(history)

    async def _is_cluster_up(self) -> bool:
        """True if the cluster is still up. If the runtime does not respond, the cluster is assumed to be up."""
        try:
            return (await self._cluster.refresh()).is_up
        except DrillyardError as error:
            return not isinstance(error, NoSuchDeployment)

    async def _finish(self, load: RunningLoad, broken: str, has_failed: bool) -> None:
        self._observer.read_ledger()
        await self._observer.read_state(is_whole=True)
        over_at = self._tape.now()
        # The operator's changes can make healing fail. That is harmless, because the cluster is about to be deleted.
        with suppress(DrillyardError):
            await inject.heal_all(self._cluster, FAILED_SHUTDOWN_TIMEOUT_S if has_failed else inject.UNDO_TIMEOUT_S)
        if self._injector.has_active_faults:
            self._tape.add(FaultEvent(state=UNDONE, by=BY_DRILL), ago_s=self._tape.now() - over_at)
        try:
            data = await asyncio.wait_for(load.stop(), FAILED_SHUTDOWN_TIMEOUT_S if has_failed else None)
            end = EndEvent(broken=broken, acknowledged=data.acknowledged, lost=data.lost, wrong=data.wrong)
            end = replace(end, undecided=data.undecided)
        except (TimeoutError, DrillyardError) as error:
            if load.is_killed_by_others and not self._plan.operator.is_built_in:
                self._tape.add(external_changes.external_action_event(KILL_LOAD, {}), ago_s=self._tape.now() - over_at)
            await load.kill()
            end = EndEvent(broken=broken or ("" if has_failed else str(error)))
        exited_at = self._stage.exited_at and round(self._stage.exited_at, 6)
        self._tape.add(replace(end, exited_at=exited_at), ago_s=self._tape.now() - over_at)
