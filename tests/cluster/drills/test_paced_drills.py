"""The slower drills of `practice` can be passed by someone who needs three minutes to start."""

import asyncio

import pytest

from drillyard import Yard
from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.run import TrialRequest, run_drill
from drillyard.drills.scripted import respond_with_script
from drillyard.drills.trial.options import TrialOptions
from drillyard.model.tape import AlertEvent, events_of_type
from drillyard.operators.registry import Operator
from drillyard.practice import pacing
from drillyard.runtimes.contract import UpRequest


def test_an_early_right_answer_waits_for_the_recovery(tmp_path):
    async def operate(session):
        [alert] = await session.pages_after(0)
        session.diagnose("slow-start", [alert.key.partition("/")[2]])
        session.nothing_wrong()

    path = tmp_path / "drill.toml"
    path.write_text(pacing.paced_source("long-recovery"))
    grade = asyncio.run(Yard(tmp_path).drill(str(path), operate, seed=1, runtime="virtual", time_limit_s=1200)).grade
    assert grade.score == 1, grade.reasons


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", pacing.REPLACEMENTS)
def test_the_incident_waits_for_a_person(name, tmp_path):
    async def operate(session):
        await session.pages_after(0)
        await asyncio.sleep(180)
        await respond_with_script(session, drill, drill.solutions[0], tapes[0])

    path = tmp_path / f"{name}.toml"
    path.write_text(pacing.paced_source(name))
    drill, tapes, options = catalogue.load(str(path), 1), [], TrialOptions(time_s=1200)
    request = TrialRequest(str(path), Operator("late", operate), 1, UpRequest(runtime="virtual"), options=options)
    trial = asyncio.run(run_drill(OperationContext.for_home(tmp_path), request, on_tape=tapes.append))
    alerts = events_of_type(trial.events, AlertEvent)
    assert alerts[-1].at - alerts[0].at > 200
    assert trial.grade.score == 1, trial.grade
