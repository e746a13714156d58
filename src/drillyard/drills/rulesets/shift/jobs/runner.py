"""Carry out a trial's job plan: start the applications, run the scheduled jobs, and pull the trigger twice."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from copy import deepcopy

from drillyard.drills.rulesets.shift.events.parts import phase, step
from drillyard.drills.rulesets.shift.jobs.application_runner import ApplicationRunner
from drillyard.drills.rulesets.shift.jobs.automation import run_scheduled_job
from drillyard.drills.rulesets.shift.jobs.plan import (
    RECURRENCE,
    RUN_EVERY_S,
    JobPlan,
    LoadTrigger,
    PlannedApplication,
    ScheduledJob,
)
from drillyard.drills.spec.drill import STEPS
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.stage import TrialStage
from drillyard.model.jobs import JobFiles
from drillyard.model.tape import IN_EFFECT, FaultEvent
from drillyard.operations.job_files import write_jobs

CONFIG_AGE_S = 11 * 86_400
TEST_RUN_EVERY_S = 1.0
TRIGGER, ANNOUNCED = "trigger", "announced"


class JobRunner:
    def __init__(self, stage: TrialStage, plan: JobPlan) -> None:
        self._stage, self._cluster, self._plan = stage, stage.cluster, plan
        self._applications = ApplicationRunner(stage, plan)
        self._automation_lock = asyncio.Lock()

    async def run(self, recurrence: Awaitable[object]) -> None:
        """The trigger comes back once `recurrence` is done."""
        stage, plan = self._stage, self._plan
        self._create_files()
        await stage.observer.read_state()
        for job in plan.scheduled:
            stage.start_task(self._run_on_schedule(job))
        await self._sleep_until(min(one.starts_s for one in plan.applications))
        await self._applications.choose_regions()
        applications = [stage.start_task(self._run_application(one)) for one in plan.applications]
        await self._sleep_until(plan.starts_s)
        await self._pull_trigger(plan.trigger, TRIGGER)
        await recurrence
        enforcing = stage.start_task(self._enforce_after_changes(self._count_changes()))
        await self._run_jobs(plan.scheduled)
        if plan.announced:
            stage.start_task(self._pull_trigger(plan.announced, ANNOUNCED))
        await self._pull_trigger(plan.trigger, RECURRENCE)
        await self._sleep_until(plan.ends_s)
        for task in (*applications, enforcing):
            task.cancel()

    async def _sleep_until(self, at: float) -> None:
        await asyncio.sleep(max(0.0, at - self._stage.tape.now()))

    def _create_files(self) -> None:
        """The plan's times are on the trial's clock, and those in the files on the cluster's."""
        zero = self._cluster.clock.now() - self._stage.tape.now()
        jobs = deepcopy([one.file for one in self._plan.applications] + [one.file for one in self._plan.scheduled])
        for job in jobs:
            job.modified_at += zero
            job.output = [(at + zero, line) for at, line in job.output]
        edits = {member.name: zero - CONFIG_AGE_S for member in self._cluster.deployment.members}
        write_jobs(self._cluster, JobFiles({job.name: job for job in jobs}, edits))

    async def _run_application(self, planned: PlannedApplication) -> None:
        await self._sleep_until(planned.starts_s)
        await self._applications.run(planned)

    async def _run_on_schedule(self, job: ScheduledJob) -> None:
        for at in range(int(job.first_run_s), int(self._stage.drill.limits.restore_s), RUN_EVERY_S):
            await self._sleep_until(at)
            await self._run_jobs([job])

    async def _run_jobs(self, jobs: Sequence[ScheduledJob]) -> None:
        async with self._automation_lock:
            for job in jobs:
                await run_scheduled_job(self._stage, job)

    async def _enforce_after_changes(self, known: int) -> None:
        """Run the jobs again whenever the operator has acted, or repeating the repair during the test would pass it."""
        while True:
            await asyncio.sleep(TEST_RUN_EVERY_S)
            if known < (known := self._count_changes()):
                await self._run_jobs(self._plan.scheduled)

    def _count_changes(self) -> int:
        return len(self._stage.tape.recorder.history.mutating_actions)

    async def _pull_trigger(self, trigger: LoadTrigger, name: str) -> None:
        stage = self._stage
        for store in trigger.evicts:
            with suppress(TrialAborted):  # the eviction is still in place
                await stage.run_phase(phase(0, step("evict-leaders", member=store)))
        stage.tape.add(FaultEvent(state=IN_EFFECT, fault=STEPS, target=name, effect=_describe_trigger(trigger)))
        if application := self._applications.running.get(trigger.application):
            application.factor = trigger.factor
            if trigger.for_s:
                await asyncio.sleep(trigger.for_s)
                application.factor = 1.0


def _describe_trigger(trigger: LoadTrigger) -> str:
    if trigger.evicts:
        return f"maintenance evicts the leaders from {' and '.join(trigger.evicts)}"
    if trigger.factor == 1:
        return f"{trigger.application} runs"
    return f"{trigger.application} has {trigger.factor:g} times its usual traffic" + (
        f" for {trigger.for_s:g} s" if trigger.for_s else ""
    )
