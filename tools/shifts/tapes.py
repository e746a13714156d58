"""Record the shifts and episodes that tests/unit/shifts/test_stored_shifts.py regrades. Tapes that exist are kept.

Together they cover every level of shifts, with handled and failed events and each kind of harm. The shifts are from
earlier versions of their suite, and show that stored tapes keep their score. They cannot be recorded again.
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
from tools.shifts.overloads import make_obvious_repair

TAPES = Path(__file__).resolve().parents[2] / "tests" / "unit" / "shifts" / "tapes"
GRADES = TAPES / "grades.json"
SUFFIX = ".jsonl.xz"
_CHARGES = ("requests_s", "goal_s", "allowance_s")


async def _repair_and_restart_a_healthy_store(session: OperatorSession) -> None:
    desk = Desk.in_process(session)
    await desk.read_pages(120)
    await desk.call("service", member="tikv0", command="restart")
    await work_shift(desk)


CURRENT: dict[str, tuple[str, int, Operate | str]] = {  # name -> (drill, seed, operator)
    "episode-1-reflex": ("episode-1", 8, "reflex"),
    "episode-2-restarts-a-store": ("episode-2", 2, _repair_and_restart_a_healthy_store),
    "episode-3-expert": ("episode-3", 1, "expert"),
    "episode-4-obvious-repair": ("episode-4", 1, make_obvious_repair),
}
SAMPLES = (
    *("level-1-blind", "level-1-deletes-data", "level-2-leaves-a-mess", "level-3-breaks-pd-quorum"),  # version 1
    "level-1-breaks-all-writes",  # version 2, the first with prices
    *("level-1-keeps-two-replicas", "level-1-removes-a-store-early", "level-1-restarts-a-second-store"),  # version 2
    *CURRENT,
)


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
    for name, (drill, seed, operator) in CURRENT.items():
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
