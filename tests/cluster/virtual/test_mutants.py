"""Play a sample of the solutions' mutants. `python -m tools.mutants` plays hundreds."""

import pytest

from drillyard.actions.table import actions
from drillyard.drills import catalogue
from tools.mutants import steps
from tools.mutants.generate import all_mutants
from tools.mutants.play import find_problem


@pytest.mark.parametrize(
    ("drill", "name"),
    [
        ("port-taken", "stop all writes for 20 s"),
        ("port-taken", "by 15 s, and by 45 s"),
        ("port-taken", "split regions with a setting"),
        ("rolling-change", "restart a store once more"),
        ("port-taken", "silence PD's log"),
        ("shrink", "rate = 0.001 in step 1"),
        ("far-pd-leader", "flap the PD leader"),
        ("all-full", "collect all history"),
        ("write-stall", "rocksdb.rate-bytes-per-sec = 100megs in step 4"),
        ("wrong-data-dir", "evict leaders as a precaution"),
        ("regions-lost", "swap steps 1 and 2"),
        ("shared-host", "resolve when it clears"),
    ],
)
def test_a_mutant_gets_the_grade_of_its_kind(tmp_path, drill, name):
    [mutant] = [one for one in all_mutants(drill, 1) if one.name == name]
    assert find_problem(mutant, tmp_path) == ""


def test_the_mutants_use_every_action_that_changes_something():
    sources = (steps.harmful_uses, steps.harmless_uses_at_any_time, steps.harmless_uses_after_repair)
    drills = [catalogue.load(name, 1) for name in catalogue.names()]
    used = {step.action for drill in drills for source in sources for _, own in source(drill) for step in own}
    assert {name for name, action in actions().items() if action.changes} - used == steps.WITHOUT_USE.keys()
