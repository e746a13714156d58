import pytest

from drillyard.drills import catalogue
from drillyard.drills.rulesets.incident.combining import combine_drills, compatible_pairs
from drillyard.drills.spec.drill import BadDrill, PhaseTrigger, SystemLayer
from drillyard.model.drill_expectations import Resolution

DRILLS = {name: catalogue.load(name, 1) for name in catalogue.names("oncall")}


def test_pair_choice_is_varied_and_reproducible():
    for name in catalogue.names("oncall-hard"):
        assert len({catalogue.load(name, seed).source for seed in range(12)}) >= 9
        assert catalogue.load(name, 3) == catalogue.load(name, 3)


def test_pairs_have_distinct_layers_and_only_store_faults_are_hidden():
    drills = list(DRILLS.values())
    assert {first.hard.layer for first, _ in compatible_pairs(drills, hides=True)} == {SystemLayer.STORE}
    assert all(first.hard.layer is not second.hard.layer for first, second in compatible_pairs(drills, hides=False))


@pytest.mark.parametrize("second", ["live-batch", "pd-disk-hung"])
@pytest.mark.parametrize("first", ["port-taken", "slow-store"])
def test_both_causes_must_be_diagnosed_and_repaired(first, second):
    one, other = DRILLS[first], DRILLS[second]
    both = combine_drills(one, other)
    assert both.expected.truth == one.expected.truth + other.expected.truth
    assert both.expected.goal.state.keys() >= one.hard.goal.keys() | other.expected.goal.state.keys()
    assert both.faults == one.faults + other.faults
    assert (both.phases[-1].when, both.phases[-1].steps[0].action) == (PhaseTrigger.ANSWER, "restart")
    assert other.page.text in both.page.text != other.page.text
    assert combine_drills(one, other, hides=True).page == other.page


def test_stricter_resolution_is_expected():
    assert set(combine_drills(DRILLS["port-taken"], DRILLS["live-batch"]).expected.closings) == {
        "repaired",
        "handed-over",
    }
    assert combine_drills(DRILLS["port-taken"], DRILLS["one-hot-key"]).expected.closings == (Resolution.HANDED_OVER,)


def test_suite_without_combinable_drills_is_rejected():
    with pytest.raises(BadDrill, match="no two drills in the suite basics"):
        catalogue.parse("mine", 'format = 2\ntitle = "t"\ncombines = "basics"', 1)


def test_a_repair_that_the_restart_undoes_is_a_trap():
    both = combine_drills(DRILLS["write-stall"], DRILLS["far-pd-leader"])
    assert "edit-config" in {step.action for step in both.solutions[0].steps}
    assert both.traps[-1].name.endswith("raise the compaction rate limit at run time only")


def test_every_drill_with_a_layer_is_in_a_pair():
    paired = {one.name for pair in compatible_pairs(list(DRILLS.values()), hides=False) for one in pair}
    assert paired == {name for name, drill in DRILLS.items() if drill.hard}


def test_a_trap_comes_after_the_repair_of_the_other_drill():
    """PD does not split a region while one of its stores is down, so the trap would be harmless before the repair."""
    traps = combine_drills(DRILLS["wrong-data-dir"], DRILLS["one-hot-key"]).traps
    assert [step.action for step in traps[1].steps if step.action] == ["set-data-dir", "start", "pd-send"]


@pytest.mark.parametrize(("first", "watched_s"), [("port-taken", 15), ("slow-store", 45)])
def test_the_first_drill_says_how_long_the_restart_is_watched(first, watched_s):
    assert combine_drills(DRILLS[first], DRILLS["one-hot-key"]).phases[-1].steps[-1].wait_s == watched_s
