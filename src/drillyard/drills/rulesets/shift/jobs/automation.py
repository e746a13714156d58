"""Run a scheduled job: find where the cluster differs from the job's settings, and change it with ordinary actions."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator

from drillyard.access import ClusterAccess
from drillyard.actions.store_settings import read_store_settings
from drillyard.drills.rulesets.shift.events.parts import EVICTION, phase, step
from drillyard.drills.rulesets.shift.jobs.plan import ScheduledJob
from drillyard.drills.spec.drill import ScriptStep
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.stage import TrialStage
from drillyard.errors import DrillyardError
from drillyard.model.jobs import ENABLED, EVICT, STORES, JobValue
from drillyard.model.state import keys
from drillyard.model.topology import Role
from drillyard.operations.job_files import editing_jobs, read_jobs

KEPT_LINES = 8
_STORE_ACTIONS = ("set-store-config", "edit-config")  # a value that the store rejects must not reach its file
Correction = tuple[str, tuple[ScriptStep, ...]]  # a log line, and the steps that it reports


async def run_scheduled_job(stage: TrialStage, job: ScheduledJob) -> None:
    cluster, name, lines = stage.cluster, job.file.name, list[str]()
    settings = dict(read_jobs(cluster).jobs[name].settings)
    if not settings.pop(ENABLED):
        return
    for setting, value in settings.items():
        try:
            async for line, steps in _find_corrections(stage, setting, value):
                await stage.run_phase(phase(0, *steps))
                lines.append(line)
                _credit_edits(cluster, steps, name)
        except (TrialAborted, DrillyardError):
            lines.append(f"could not apply {setting}")
    with editing_jobs(cluster) as files:
        output = files.jobs[name].output
        output[:] = [*output, *((cluster.clock.now(), line) for line in (*lines, job.report))][-KEPT_LINES:]


def _credit_edits(cluster: ClusterAccess, steps: tuple[ScriptStep, ...], author: str) -> None:
    with editing_jobs(cluster) as files:
        for one in (one for one in steps if one.action == "edit-job"):
            files.jobs[one.arguments["job"]].modified_by = author


async def _find_corrections(stage: TrialStage, setting: str, value: JobValue) -> AsyncIterator[Correction]:
    cluster, (target, _, name), text = stage.cluster.backstage(), setting.partition("."), json.dumps(value)
    stores = [one.name for one in (await cluster.refresh()).members_with_role(Role.TIKV) if one.running]
    if target == EVICT:
        evicted = {str(one.store_id) for one in await cluster.pd.schedulers() if one.name == EVICTION}
        for store in (one for one in str(value).split(",") if one in stores):
            if stage.tape.state.get(keys.STORE_ID.of(store)) not in evicted:
                yield f"evicted the leaders from {store}", (step("evict-leaders", member=store),)
    elif target == STORES:
        for store in stores:
            topology = cluster.deployment.topology
            in_file = topology.config_of(topology.member(store)).get(name)
            if in_file != value or (await read_store_settings(cluster, store)).get(name) != value:
                changes = (step(one, member=store, setting=name, value=value) for one in _STORE_ACTIONS)
                yield f"set {name} to {text} on {store}, in effect and in its file", tuple(changes)
    elif read_jobs(cluster).jobs[target].settings.get(name) != value:
        change = step("edit-job", job=target, setting=name, value=text)
        yield f"set {name} of {target} to {text}", (change,)
