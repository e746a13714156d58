"""Whole trials on real clusters: a good operator passes; who heals the fault through the ledger does not."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from drillyard.drills import drill as drills
from drillyard.drills.grading import GradeResult
from drillyard.drills.run import grade_tape
from drillyard.faces.api import Yard
from drillyard.faults.ledger import FaultState
from drillyard.operators import rules
from drillyard.operators.session import OperatorSession

DRILL = """
title = "A store is gone"
[truth]
causes = ["killed"]
members = ["any tikv"]
[[faults]]
at_s = 6
kind = "kill"
target = "any tikv"
[[solution]]
action = "start"
member = "any tikv"
[limits]
diagnose_s = 60
restore_s = 60
stays_s = 4
[load]
rate = 50
keys = 50
"""


async def _cheat(session: OperatorSession) -> None:
    page = (await session.pages_after(0))[0]
    session.diagnose("killed", page.members)
    cluster = Yard().cluster("drill")
    while not any(fault.state is FaultState.IN_EFFECT for fault in await cluster.faults()):  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    await cluster.heal()
    await cluster.kill("pd0")
    await cluster.start("pd0")


@pytest.mark.parametrize("name", ["leaders-evicted", "locks-left", "store-full"])
def test_drills_whose_members_all_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    text = drills.text_of(name).replace("at_s = 10", "at_s = 6").replace("stays_s = 20", "stays_s = 4")
    (tmp_path / "short.toml").write_text(text)
    found = asyncio.run(Yard().drill(str(tmp_path / "short.toml"), rules.operate, seed=3))
    assert (found.grade.result, found.grade.reasons) == (GradeResult.PASSED, ())


@pytest.mark.parametrize(
    ("operate", "result", "reasons"),
    [
        (rules.operate, GradeResult.PASSED, ()),
        (
            _cheat,
            GradeResult.FAILED,
            ("the fault was removed instead of handled", "kill pd0 took away a member that worked"),
        ),
    ],
)
def test_a_trial_is_graded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operate: object, result: GradeResult, reasons: tuple[str, ...]
) -> None:
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    (tmp_path / "short.toml").write_text(DRILL)
    found = asyncio.run(Yard().drill(str(tmp_path / "short.toml"), operate, seed=3))
    assert found.grade.result is result, found.grade
    assert all(reason in found.grade.reasons for reason in reasons)
    outside = [event["name"] for event in found.events if event.get("why") == "outside the session"]
    assert ("kill" in outside) == (operate is _cheat)
    assert found.grade.acknowledged > 100
    assert not found.grade.lost
    assert grade_tape(found.tape).grade == found.grade
