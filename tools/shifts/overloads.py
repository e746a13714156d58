"""Try every combination of a weakness, a trigger and an automation, and list those that make good incidents.

A combination is kept if the users' application still suffers when nothing has been done for a while, if the obvious
repair fails, and if `expert` succeeds. The first condition does not depend on the automation, so it is tried once.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from pathlib import Path

from drillyard import Yard
from drillyard.drills import catalogue
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.episode import generator
from drillyard.drills.rulesets.episode.sources import SUITE
from drillyard.drills.rulesets.shift.drill import Shift
from drillyard.drills.rulesets.shift.events import kept_overloads
from drillyard.drills.rulesets.shift.events.overloads import AUTOMATIONS, COMBINATIONS, Combination, overload_kind
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.operators.overload import handle_overload
from drillyard.drills.run import GradedTrial
from drillyard.model.state import keys
from drillyard.operators.registry import Operate
from drillyard.operators.session import OperatorSession

OBVIOUS, DRILL = "obvious-repair", generator.name_of(generator.OVERLOAD_LEVEL)
STILL_BAD_S = 60, 100  # after the trigger
KEPT, HARMLESS, HOLDS, UNSOLVED = "kept", "doing nothing is fine", "the obvious repair holds", "`expert` fails"


async def make_obvious_repair(session: OperatorSession) -> None:
    """Do everything that `expert` does, except correcting the scheduled jobs."""
    desk = Desk.in_process(session)
    while not desk.firing:
        await desk.read_pages(120)
    names = [one["name"] for one in (await desk.call("clients"))["jobs"][1:]]
    await desk.carry_out(handle_overload(desk, names, corrects_jobs=False))


def generate(combination: Combination, seed: int) -> Shift:
    slot, events = generator.plan_episode(generator.OVERLOAD_LEVEL, seed, {overload_kind(combination): 1.0})
    return generator.assemble_episode(slot, generator.OVERLOAD_LEVEL, seed, events)


def play(combination: Combination, operator: Operate | str, seed: int, home: Path) -> GradedTrial:
    usual = catalogue.GENERATED_DRILLS[DRILL]
    catalogue.GENERATED_DRILLS[DRILL] = replace(SUITE, generate=lambda *_: generate(combination, seed))
    try:
        return asyncio.run(Yard(home).drill(DRILL, operator, seed=seed, runtime="virtual"))
    finally:
        catalogue.GENERATED_DRILLS[DRILL] = usual


def stays_bad(combination: Combination) -> bool:
    seed = COMBINATIONS.index(combination)
    plan = generate(combination, seed).jobs
    assert plan is not None
    since, until = (int(plan.starts_s + one) for one in STILL_BAD_S)

    async def wait(session: OperatorSession) -> None:
        await asyncio.sleep(until)

    with tempfile.TemporaryDirectory(prefix="drillyard-overloads-") as home:
        states = TrialHistory(play(combination, wait, seed, Path(home)).events).states
    return not states.count_unmet({keys.SERVED.of(plan.applications[0].file.name): "no"}, range(since, until))


def judge_repairs(combination: Combination) -> str:
    seed = COMBINATIONS.index(combination)
    with tempfile.TemporaryDirectory(prefix="drillyard-overloads-") as home:
        if play(combination, make_obvious_repair, seed, Path(home)).grade.score != 0:
            return HOLDS
        return UNSOLVED if play(combination, "expert", seed, Path(home)).grade.reasons else KEPT


def format_module(verdicts: dict[Combination, str]) -> str:
    kept = (f'    "{one.name}",' for one, verdict in verdicts.items() if verdict == KEPT)
    counts = Counter(verdicts.values())
    rejected = (f'    "{reason}": {counts[reason]},' for reason in (HARMLESS, HOLDS, UNSOLVED))
    heading = '"""The combinations that make good incidents. `python -m tools.shifts.overloads` writes this file."""'
    return "\n".join((heading, "", "KEPT = (", *kept, ")", "REJECTED = {  # by reason", *rejected, "}", ""))


def main() -> None:
    parser = argparse.ArgumentParser("python -m tools.shifts.overloads", description=__doc__)
    parser.add_argument("--jobs", type=int, default=1, help="number of trials to run at a time")
    pairs = [one for one in COMBINATIONS if one.automation == AUTOMATIONS[0]]
    verdicts = dict.fromkeys(COMBINATIONS, HARMLESS)
    with ProcessPoolExecutor(parser.parse_args().jobs) as pool:
        harmful = {one for one, is_bad in zip(pairs, pool.map(stays_bad, pairs), strict=True) if is_bad}
        tried = [one for one in COMBINATIONS if replace(one, automation=AUTOMATIONS[0]) in harmful]
        for combination, verdict in zip(tried, pool.map(judge_repairs, tried), strict=True):
            verdicts[combination] = verdict
            print(f"{combination.name}: {verdict}", flush=True)
    Path(kept_overloads.__file__).write_text(format_module(verdicts), encoding="utf-8")


if __name__ == "__main__":
    main()
