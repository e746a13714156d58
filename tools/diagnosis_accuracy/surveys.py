"""Survey a trial on virtual time without repairing anything.

Each trial is surveyed before its incident and shortly after its alert, once as the cluster's owner and once through a
read-only attachment from another home directory.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

from drillyard.access import ClusterAccess, OperationContext
from drillyard.drills.grading.diagnosis import accepted_causes
from drillyard.drills.run import TrialRequest, run_drill
from drillyard.drills.trial import lifecycle
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.health.findings.survey import Survey
from drillyard.model.drill_expectations import TrueCause
from drillyard.model.tape import find_trial_event
from drillyard.operations import up
from drillyard.operations.attach import attach
from drillyard.operations.findings import survey_cluster
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import AttachRequest, UpRequest

AFTER_ALERT_S = 15
VIEWS = ("own", "attached")


@dataclass(frozen=True)
class SurveyedTrial:
    drill: str
    seed: int
    truth: list[TrueCause]
    before: Mapping[str, Survey]  # by view
    during: Mapping[str, Survey]


def survey_trial(drill: str, seed: int) -> SurveyedTrial:
    # Without the trial's lock, the health checks report their cause as they do outside a trial.
    with tempfile.TemporaryDirectory() as folder, patch.object(lifecycle, "hold_trial_lock", nullcontext):
        return asyncio.run(_survey_trial(drill, seed, Path(folder)))


async def _survey_trial(drill: str, seed: int, folder: Path) -> SurveyedTrial:
    tapes, result = list[LiveTape](), asyncio.Future[SurveyedTrial]()

    async def observe(session: OperatorSession) -> None:
        result.set_result(await survey_incident(session, tapes[0], folder))

    operator = Operator("findings", observe, is_built_in=True, connects_within_s=60)
    request = TrialRequest(drill, operator, seed, UpRequest(runtime="virtual"), folder)
    trial = asyncio.create_task(run_drill(OperationContext.for_home(folder / "own"), request, on_tape=tapes.append))
    result.add_done_callback(lambda _: trial.cancel())
    await asyncio.wait([trial])
    if not result.done():
        raise RuntimeError(f"{drill} ended before it was surveyed: {trial.result().grade}")
    return result.result()


async def survey_incident(session: OperatorSession, tape: LiveTape, folder: Path) -> SurveyedTrial:
    """Survey the cluster before and during the incident. The operator must have `connects_within_s`."""
    own = session.executor.cluster
    async with OperationContext.for_home(folder / "attached").open_cluster("prod") as attached:
        await attach_read_only(own, attached)
        before = await _survey_both(own, attached)
        session.is_contacted.set()
        await session.pages_after(0)
        await asyncio.sleep(AFTER_ALERT_S)
        during = await _survey_both(own, attached)
    header = find_trial_event(tape.recorder.events)
    return SurveyedTrial(header.drill, header.seed, accepted_causes(tape.recorder.history), before, during)


async def attach_read_only(own: ClusterAccess, attached: ClusterAccess) -> None:
    """Attach to `own` under another name. Containers are reached through its routes, so keep it open."""
    deployment, route = await own.refresh(), await own.connect()
    advertised = (address for member in deployment.members for address in member.addresses.values())
    mapped = tuple((one, route.resolve_address(one)) for one in advertised) if deployment.network else ()
    await attach(attached, AttachRequest(attached.name, deployment.pd_endpoints, address_map=mapped))


async def _survey_both(own: ClusterAccess, attached: ClusterAccess) -> dict[str, Survey]:
    async def survey(cluster: ClusterAccess) -> Survey:
        return await survey_cluster(cluster, (await up.verify(cluster)).trouble)

    return dict(zip(VIEWS, await asyncio.gather(survey(own), survey(attached)), strict=True))
