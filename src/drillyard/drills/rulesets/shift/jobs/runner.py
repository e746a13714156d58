"""Run a trial's applications, scheduled jobs and trigger, and record whether each application is served."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any

from drillyard.clients.response_parsing import parse_region
from drillyard.drills.rulesets.shift.events.parts import phase, step
from drillyard.drills.rulesets.shift.jobs.automation import run_scheduled_job
from drillyard.drills.rulesets.shift.jobs.plan import (
    RECURRENCE,
    RUN_EVERY_S,
    JobPlan,
    LedRegion,
    LoadTrigger,
    PlannedApplication,
    ScheduledJob,
)
from drillyard.drills.spec.drill import STEPS
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.stage import TrialStage
from drillyard.errors import DrillyardError
from drillyard.load import progress_files
from drillyard.load.application import Application
from drillyard.model.jobs import LIMITS, TIMEOUT_MS, JobFiles
from drillyard.model.state import keys
from drillyard.model.tape import IN_EFFECT, FaultEvent, StateEvent
from drillyard.operations.job_files import editing_jobs, read_jobs, write_jobs
from drillyard.system import locks
from drillyard.wire import keys as codec

CONFIG_AGE_S = 11 * 86_400
TEST_RUN_EVERY_S = 1.0
TRIGGER, ANNOUNCED = "trigger", "announced"


class JobRunner:
    def __init__(self, stage: TrialStage, plan: JobPlan) -> None:
        self._stage, self._cluster, self._plan = stage, stage.cluster, plan
        self._applications: dict[str, Application] = {}
        self._regions: dict[LedRegion, tuple[int, bytes]] = {}  # each region's ID and first key
        self._automation_lock = asyncio.Lock()

    async def run(self, recurrence: Awaitable[object]) -> None:
        """The trigger comes back once `recurrence` is done."""
        stage, plan = self._stage, self._plan
        self._create_files()
        await stage.observer.read_state()
        for job in plan.scheduled:
            stage.start_task(self._run_on_schedule(job))
        await self._sleep_until(min(one.starts_s for one in plan.applications))
        await self._choose_regions()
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

    async def _choose_regions(self) -> None:
        """If a store leads no region, because of the operator or another event, any other region will do."""
        count, listed = self._stage.drill.setup.regions, list[Any]()
        while len(listed) < count:  # a new PD leader may know only some regions
            with suppress(DrillyardError):
                listed = await self._cluster.pd.regions(count)
            await asyncio.sleep(0.0 if len(listed) == count else 1.0)
        regions = [(parse_region(one), one["start_key"]) for one in listed if one["start_key"]]
        for wanted in dict.fromkeys(region for one in self._plan.applications for region in one.regions):
            store_id = self._stage.tape.state.get(keys.STORE_ID.of(wanted[0]))
            region, start = chosen = next((one for one in regions if str(one[0].leader_store) == store_id), regions[0])
            regions.remove(chosen)
            self._regions[wanted] = region.region_id, codec.decode(bytes.fromhex(start))[0]

    async def _pull_trigger(self, trigger: LoadTrigger, name: str) -> None:
        stage = self._stage
        for store in trigger.evicts:
            with suppress(TrialAborted):  # the eviction is still in place
                await stage.run_phase(phase(0, step("evict-leaders", member=store)))
        stage.tape.add(FaultEvent(state=IN_EFFECT, fault=STEPS, target=name, effect=_describe_trigger(trigger)))
        if application := self._applications.get(trigger.application):
            application.factor = trigger.factor
            if trigger.for_s:
                await asyncio.sleep(trigger.for_s)
                application.factor = 1.0

    async def _run_application(self, planned: PlannedApplication) -> None:
        cluster, name = self._cluster, planned.file.name
        await self._sleep_until(planned.starts_s)
        ids, first_keys = zip(*(self._regions[region] for region in planned.regions), strict=True)
        with editing_jobs(cluster) as files:
            files.jobs[name].terms["reads-regions"] = ",".join(map(str, ids))
        folder, prefix = progress_files.loads_dir(cluster.home), progress_files.file_prefix(cluster.name)
        path = progress_files.create_load_file(folder, prefix, progress_files.SUFFIX)
        with locks.hold_lock(path), path.open("wb", buffering=0) as lines:

            def report(line: dict[str, Any]) -> None:
                lines.write(json.dumps(line).encode() + b"\n")

            lines.write(progress_files.header_line(name, cluster.cluster_id, cluster.clock.now()))
            application = self._applications[name] = Application(planned.demand, first_keys, report)
            application.settings = read_jobs(cluster).jobs[name].settings
            options: dict[str, Any] = {
                "on_store_call": application.calls.add,
                "patience_s": LIMITS[TIMEOUT_MS][1] / 1000,
            }
            try:
                async with cluster.txn_client(**options) as client, asyncio.TaskGroup() as group:
                    group.create_task(application.run(client))
                    group.create_task(self._follow_application(name, application))
            finally:
                report({"kind": "end", "at": cluster.clock.now()})

    async def _follow_application(self, name: str, application: Application) -> None:
        tape, key = self._stage.tape, keys.SERVED.of(name)
        while True:
            await asyncio.sleep(1.0)
            application.settings = read_jobs(self._cluster).jobs[name].settings
            application.report_second()
            is_served = application.is_served or tape.now() >= self._plan.ends_s - 1
            if (value := "yes" if is_served else "no") != tape.state.get(key):
                tape.add(StateEvent(now={key: value}))


def _describe_trigger(trigger: LoadTrigger) -> str:
    if trigger.evicts:
        return f"maintenance evicts the leaders from {' and '.join(trigger.evicts)}"
    if trigger.factor == 1:
        return f"{trigger.application} runs"
    return f"{trigger.application} has {trigger.factor:g} times its usual traffic" + (
        f" for {trigger.for_s:g} s" if trigger.for_s else ""
    )
