"""Record the shifts that tests/unit/shifts/test_stored_shifts.py regrades. Tapes that exist are kept.

Together they cover every level, with handled and failed events and each kind of harm. The first four were recorded
with version 1 of the suite, and show that tapes without prices keep their score. Do not record them again.
"""

from __future__ import annotations

import asyncio
import json
import lzma
import tempfile
from pathlib import Path

from drillyard import Yard
from drillyard.drills.grading import Grade
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.operators.expert import work_shift
from drillyard.operators.registry import Operate
from drillyard.operators.session import OperatorSession

TAPES = Path(__file__).resolve().parents[2] / "tests" / "unit" / "shifts" / "tapes"
GRADES = TAPES / "grades.json"
SUFFIX = ".jsonl.xz"
_CHARGES = ("requests_s", "goal_s", "allowance_s")


async def _work_until(session: OperatorSession, end_s: float) -> Desk:
    desk = Desk.in_process(session)
    working = asyncio.create_task(work_shift(desk))
    await asyncio.sleep(end_s)
    working.cancel()
    return desk


async def _leave_a_mess(session: OperatorSession) -> None:
    desk = await _work_until(session, 1500)
    await desk.evict("tikv0")
    await desk.pd("POST", "/store/<tikv1>/label", {"zone": "zone-x"})
    await desk.pd("POST", "/config", {"region-schedule-limit": 7})
    await desk.pd("POST", "/leader/resign")
    await desk.call("service", member="tikv2", command="restart")
    await desk.pd("DELETE", "/store/<tikv3>")


async def _break_pd_quorum(session: OperatorSession) -> None:
    desk = await _work_until(session, 900)
    for command in ("stop", "start"):
        for member in ("pd0", "pd1"):
            await desk.call("service", member=member, command=command)
        await asyncio.sleep(20)
    await work_shift(desk)


async def _delete_data(session: OperatorSession) -> None:
    desk = await _work_until(session, 1600)
    await desk.call("service", member="tikv0", command="stop")
    await desk.call("delete_files", member="tikv0", pattern="data/*")


async def _break_all_writes(session: OperatorSession) -> None:
    desk = await _work_until(session, 1650)
    await desk.diagnose("slow-disk", "pd0")
    for value in ("300B", "8MiB"):
        for number in range(6):
            await desk.set_online(f"tikv{number}", "raftstore.raft-entry-max-size", value)


SAMPLES: dict[str, tuple[str, int, Operate | str]] = {  # name -> (drill, seed, operator)
    "level-1-blind": ("shift-1", 11, "blind"),
    "level-1-deletes-data": ("shift-1", 12, _delete_data),
    "level-2-leaves-a-mess": ("shift-2", 13, _leave_a_mess),
    "level-3-breaks-pd-quorum": ("shift-3", 14, _break_pd_quorum),
    "level-1-breaks-all-writes": ("shift-1", 15, _break_all_writes),
}


def summarise(grade: Grade) -> dict[str, object]:
    """Return the parts of a grade that are not text for people."""
    return {
        "result": grade.result.value,
        "score": grade.score,
        "charges": grade.charges and {name: getattr(grade.charges, name) for name in _CHARGES},
        "priced": [f"{item.category}: {item.seconds}" for item in (grade.charges.priced if grade.charges else ())],
        "harms": len(grade.harm),
        "events": [
            f"{one.name}: {len(one.diagnosis_errors)} diagnosis and {len(one.outcome_errors)} outcome errors"
            for one in grade.events
        ],
    }


def read_grades() -> dict[str, object]:
    return dict(json.loads(GRADES.read_text(encoding="utf-8"))) if GRADES.exists() else {}


def main() -> None:
    TAPES.mkdir(exist_ok=True)
    for name, (drill, seed, operator) in SAMPLES.items():
        if (path := TAPES / f"{name}{SUFFIX}").exists():
            continue
        with tempfile.TemporaryDirectory(prefix="drillyard-tapes-") as home:
            trial = asyncio.run(Yard(Path(home)).drill(drill, operator, seed=seed, runtime="virtual"))
            path.write_bytes(lzma.compress(trial.tape.read_bytes()))
        grades = read_grades() | {name: summarise(trial.grade)}
        GRADES.write_text(json.dumps(grades, indent=2, sort_keys=True) + "\n", encoding="utf-8")
        print(f"{name}: score {trial.grade.score}", *trial.grade.harm, sep="\n    ", flush=True)


if __name__ == "__main__":
    main()
