"""`expert` handles every kind of event in an episode, with the alert that the library lists for it."""

import asyncio

import pytest
from mcp import Client

import drillyard
from drillyard import Yard
from drillyard.access import OperationContext
from drillyard.drills.replay import replay
from drillyard.drills.rulesets.episode.generator import SINGLE_EVENTS
from drillyard.drills.rulesets.shift.events.library import BY_ALERT
from drillyard.model.tape import EPISODE_FORMAT, OPENED, ActionEvent, AlertEvent, events_of_type
from drillyard.operators.registry import create_operator
from tests.support.episode_seeds import first_seed_with, killed_store, repair_calls


def play(home, drill, operator, seed):
    return asyncio.run(Yard(home).drill(drill, operator, seed=seed, runtime="virtual"))


@pytest.mark.parametrize("kind", SINGLE_EVENTS, ids=lambda kind: kind.__name__)
def test_the_expert_handles_each_kind_of_event(kind, tmp_path):
    trial = play(tmp_path, "episode-1", "expert", first_seed_with(kind.__name__.replace("_", "-")))
    assert trial.grade.reasons == ()
    assert trial.grade.score >= 0.9
    fired = {one.key.partition("/")[0] for one in events_of_type(trial.events, AlertEvent) if one.event == OPENED}
    listed = {alert for alert, kinds in BY_ALERT.items() if kind in kinds}
    assert not listed or listed & fired


def test_a_replay_confirms_an_episode_with_two_events(tmp_path):
    trial = play(tmp_path, "episode-3", "expert", 1)
    assert (trial.trial.format, trial.grade.reasons) == (EPISODE_FORMAT, ())
    replayed = asyncio.run(replay(OperationContext.for_home(tmp_path), trial.tape))
    assert (replayed.first_difference, replayed.is_confirmed) == (None, True)


@pytest.mark.parametrize("name", ["store-killed", "leader-weight", "disk-wiped"])
def test_the_reflex_baseline_reads_nothing(name, tmp_path):
    actions = events_of_type(play(tmp_path, "episode-1", "reflex", first_seed_with(name)).events, ActionEvent)
    assert actions
    assert all(action.changes for action in actions)


def test_an_episode_in_the_training_environment_ends_by_itself():
    with drillyard.Environment("episode-1") as env:
        env.reset(seed=first_seed_with("store-killed"))
        [store] = env.step("pages", {"wait_s": 60}).value["result"][0]["members"]
        env.step("service", {"member": store, "command": "start"})
        env.step("diagnose", {"cause": "killed", "subject": store})
        steps = (env.step("pages", {"wait_s": 60}) for _ in range(4))
        assert next(step for step in steps if step.done).reward == 1
        assert env.tape.events[-1].at < 120


def test_an_mcp_client_is_told_that_the_episode_has_ended(tmp_path):
    seed, store = killed_store()

    async def run():
        said = asyncio.Queue()
        operator = create_operator("mcp", seed, tmp_path, said.put_nowait)
        trial = asyncio.create_task(Yard(tmp_path).drill("episode-1", operator, seed=seed, runtime="virtual"))
        async with Client((await said.get()).split()[-1]) as client:
            assert "shift" not in str([await client.list_tools(), await client.call_tool("task", {})])
            for call in repair_calls(store):
                if (result := await client.call_tool(*call)).is_error:
                    break
        assert "the trial is over" in result.content[0].text
        return await trial

    assert asyncio.run(run()).grade.score == 1


@pytest.mark.timeout(900)
def test_the_expert_passes_level_1_on_processes(tmp_path):
    trial = asyncio.run(
        Yard(tmp_path).drill("episode-1", "expert", seed=first_seed_with("port-taken"), runtime="local")
    )
    assert (trial.grade.result, trial.grade.reasons) == ("passed", ())
