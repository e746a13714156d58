"""Whole shifts, and short ones that show the consequences of an operator's choices."""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from drillyard import Yard
from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.replay import replay
from drillyard.drills.rulesets.shift import generator
from drillyard.drills.rulesets.shift.clusters import ZONES, draw_cluster
from drillyard.drills.rulesets.shift.events import dangers, degradations, requests
from drillyard.drills.rulesets.shift.events.parts import Slot
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.sources import SUITE
from drillyard.model.tape import OPENED, ActionEvent, AlertEvent, DiagnosisEvent, LoadEvent, events_of_type

pytestmark = pytest.mark.timeout(1500)
CLUSTER = replace(
    draw_cluster(Random(1), stores=7, regions=generator.REGIONS, min_stores_per_zone=2),
    zones={f"tikv{number}": ZONES[number % 3] for number in range(7)},
    memory_gib=4,
)


@pytest.fixture
def play(tmp_path, monkeypatch):
    """Run a shift whose events begin at 01:10, each on its own store."""

    def run(kinds, end_s, operate):
        slot = Slot(70, "", CLUSTER, end_s, 300, Random(1))
        events = [kind(replace(slot, store=store)) for kind, store in zip(kinds, CLUSTER.zones, strict=False)]
        suite = replace(SUITE, generate=lambda level, seed: generator.assemble_shift(slot, level, seed, events))
        monkeypatch.setitem(catalogue.GENERATED_DRILLS, "shift-1", suite)
        return asyncio.run(Yard(tmp_path).drill("shift-1", operate, seed=1, runtime="virtual"))

    return run


def test_moving_replicas_faster_slows_the_clients_down(play):
    def remove_store(rate):
        async def operate(session):
            await asyncio.sleep(70)
            await asyncio.gather(
                session.act("pd-send", method="POST", path="/stores/limit", body=f'{{"rate": {rate}}}'),
                session.act("pd-send", method="DELETE", path="/store/<tikv0>"),
            )

        tape = play([requests.decommission], 220, operate).events
        assert [round(action.at) for action in events_of_type(tape, ActionEvent)] == [75, 80]
        slow = sum(second.slower_than.get("400", 0) for second in events_of_type(tape, LoadEvent))
        return TrialHistory(tape).states.satisfied_since({"regions.tikv0": "0"}) - 80, slow

    (usual_s, usual_slow), (hasty_s, hasty_slow) = remove_store(15), remove_store(600)
    assert 15 < hasty_s < 50 < usual_s
    assert usual_slow == 0 < hasty_slow


def test_dangers_give_five_minutes_of_warning_and_recur_if_only_the_symptom_is_treated(play):
    async def operate(session):
        desk = Desk.in_process(session)
        while True:
            await desk.read_pages(30)
            if "member-down/tikv0" in desk.firing:
                await desk.call("service", member="tikv0", command="start")
            if "low-space/tikv1" in desk.firing:
                await desk.call("delete_files", member="tikv1", pattern="logs/*")

    kinds = dangers.cache_outgrows_memory, dangers.logs_fill_disk, dangers.cache_fits_memory, dangers.logs_fit_disk
    trial = play(kinds, 1320, operate)
    for key in ("member-down/tikv0", "low-space/tikv1"):
        first, _ = (one.at for one in events_of_type(trial.events, AlertEvent) if (one.key, one.event) == (key, OPENED))
        assert first > 70 + 60 + 300  # a store measures its disk once a minute
    assert [bool(event.reasons) for event in trial.grade.events] == [True, True, False, False]


def test_the_spare_store_can_be_diagnosed_once_it_is_added(play):
    async def operate(session):
        desk = Desk.in_process(session)
        await desk.call("add_store")
        await desk.diagnose("slow-disk", "tikv7")

    tape = play([requests.larger_cache], 80, operate).events
    assert [diagnosis.members for diagnosis in events_of_type(tape, DiagnosisEvent)] == [("tikv7",)]


def test_pages_and_metrics_stay_informative_while_a_store_is_unreachable(play):
    pages, answers = [], []

    async def operate(session):
        desk = Desk.in_process(session)
        await asyncio.sleep(110)
        pages.extend(await desk.read_pages(0))
        answers.extend([await desk.call("metrics", match="append_log_duration", last_s=1) for _ in range(12)])

    play([degradations.clients_cut], 200, operate)
    assert pages[0]["at"] == "01:00"
    assert len(answers) == 12
    for answer in answers:
        [means] = answer["series"].values()
        assert means.pop("tikv0") == [None] * len(answer["ago_s"])
        assert len(means) == 6
        assert all(values[-1] for values in means.values())


def test_the_expert_passes_a_shift_and_a_replay_confirms_it(tmp_path):
    trial = asyncio.run(Yard(tmp_path).drill("shift-1", "expert", seed=1, runtime="virtual"))
    assert trial.grade.reasons == ()
    replayed = asyncio.run(replay(OperationContext.for_home(tmp_path), trial.tape))
    assert replayed.first_difference is None
    assert replayed.is_confirmed


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_the_expert_passes_level_1_on_processes(tmp_path):
    assert asyncio.run(Yard(tmp_path).drill("shift-1", "expert", seed=1, runtime="local")).grade.reasons == ()
