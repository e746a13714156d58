"""Run a trial's applications on their planned regions, and record whether each one is served."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from drillyard.clients.response_parsing import parse_region
from drillyard.drills.rulesets.shift.jobs.plan import (
    JobPlan,
    LedRegion,
    PlannedApplication,
)
from drillyard.drills.trial.stage import TrialStage
from drillyard.errors import DrillyardError
from drillyard.load.application import Application
from drillyard.load.progress_files import reporting_progress
from drillyard.model.jobs import LIMITS, TIMEOUT_MS
from drillyard.model.state import keys
from drillyard.model.tape import StateEvent
from drillyard.operations.job_files import editing_jobs, read_jobs
from drillyard.wire import keys as codec


class ApplicationRunner:
    def __init__(self, stage: TrialStage, plan: JobPlan) -> None:
        self._stage, self._cluster, self._plan = stage, stage.cluster, plan
        self._regions: dict[LedRegion, tuple[int, bytes]] = {}  # each region's ID and first key
        self.running: dict[str, Application] = {}

    async def choose_regions(self) -> None:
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

    async def run(self, planned: PlannedApplication) -> None:
        cluster, name = self._cluster, planned.file.name
        ids, first_keys = zip(*(self._regions[region] for region in planned.regions), strict=True)
        with editing_jobs(cluster) as files:
            files.jobs[name].terms["reads-regions"] = ",".join(map(str, ids))
        with reporting_progress(cluster.home, cluster.name, name, cluster.cluster_id, cluster.clock) as report:
            application = self.running[name] = Application(planned.demand, first_keys, report)
            application.settings = read_jobs(cluster).jobs[name].settings
            options: dict[str, Any] = {
                "on_store_call": application.calls.add,
                "patience_s": LIMITS[TIMEOUT_MS][1] / 1000,
            }
            async with cluster.txn_client(**options) as client, asyncio.TaskGroup() as group:
                group.create_task(application.run(client))
                group.create_task(self._follow(name, application))

    async def _follow(self, name: str, application: Application) -> None:
        tape, key = self._stage.tape, keys.SERVED.of(name)
        while True:
            await asyncio.sleep(1.0)
            application.settings = read_jobs(self._cluster).jobs[name].settings
            application.report_second()
            is_served = application.is_served or tape.now() >= self._plan.ends_s - 1
            if (value := "yes" if is_served else "no") != tape.state.get(key):
                tape.add(StateEvent(now={key: value}))
