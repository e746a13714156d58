"""Steps through episodes as a trainer would."""

import asyncio
import json
import re
from collections import deque

import pytest

import drillyard
from drillyard.drills import catalogue
from drillyard.operators.standard_tools import STANDARD_TOOLS
from tests.support.drill_folders import TEMPLATE, write_folder
from tests.support.episodes import episode_processes, repair_calls, wait_for_alert
from tests.support.waiting import until

CIRCULAR = {}
CIRCULAR["self"] = CIRCULAR
MALFORMED = [
    ("logs", "{"),
    ("logs", "[1]"),
    ("logs", [1]),
    ("logs", b"{}"),
    ("logs", {"member": {"tikv0"}}),
    ("logs", {"member": "tikv0", "lines": float("nan")}),
    ("logs", {"member": "tikv0", "lines": 10**5000}),
    ("logs", {"member": "\ud800"}),
    ("logs", "\ud800"),
    ("logs", {("a", "b"): 1}),
    ("logs", CIRCULAR),
    ("logs", "[" * 100_000),
    ("logs", {"member": "tikv0", "reason": "x" * 2_000_000}),
    ("logs", {"membre": "tikv0"}),
    ("wait", {"seconds": "soon"}),
    ("diagnose", {"cause": ["killed"], "members": 7}),
    ("no_such_tool", {}),
    ("x" * 1_000_000, {}),
    ("\ud800\n", {}),
    (None, None),
]


@pytest.fixture
def env():
    with drillyard.Environment("store-lost") as opened:
        yield opened


def test_an_episode_ends_with_its_reward_and_can_be_branched(env, tmp_path):
    task = env.reset(seed=1)
    (member,) = wait_for_alert(env)["members"]
    for name, arguments in MALFORMED:
        step = env.step(name, arguments)
        assert (step.is_error, step.done, step.reward) == (True, False, None), step
        assert "internal error" not in step.text
        assert len(step.text) < 2000
    earlier = json.loads(json.dumps(env.calls))
    calls = [("logs", json.dumps({"member": member, "lines": 500})), ("members", None), *repair_calls(member)]
    steps = [env.step(*call) for call in calls]

    assert "You are on call" in task
    assert [(step.is_error, step.done, step.reward) for step in steps[:-1]] == [(False, False, None)] * 5
    assert steps[-1].done
    assert steps[-1].reward == env.grade.reward == env.finish().reward > 0.4
    late = env.step("members")
    assert (late.is_error, late.done, late.reward) == (True, True, env.grade.reward)
    tape = env.tape
    assert drillyard.read_tape(tape.save(tmp_path / "tapes")).grade == env.grade

    assert env.reset(seed=1, calls=earlier) == task
    assert (env.grade, env.tape) == (None, None)
    assert [env.step(*call) for call in calls] == steps
    assert env.tape.text == tape.text


def test_the_rewards_are_in_order(env):
    env.reset(seed=2)
    (member,) = wait_for_alert(env)["members"]
    start, other = env.calls, next(name for name in ("tikv0", "tikv1") if name != member)
    diagnose, repair, wait, done = repair_calls(member)

    def reward_of(*calls):
        env.reset(seed=2, calls=[*start, *calls])
        return env.finish().reward

    destroyed = reward_of(("delete_files", {"member": member, "pattern": "data/*"}))
    harmed = reward_of(diagnose, repair, wait, ("restart", {"member": other}), wait, done)
    assert -1 == destroyed < harmed < reward_of() == 0
    assert 0 < reward_of(diagnose) < reward_of(repair, wait, done) < reward_of(diagnose, repair, wait, done) == 1


def test_an_agent_that_sends_only_malformed_calls_runs_out_of_time():
    with drillyard.Environment("store-lost", time_limit_s=5) as env:
        env.reset(seed=1)
        last = next(step for _ in range(200) if (step := env.step("logs", "{")).done)
        assert (last.reward, env.grade.result) == (0, drillyard.GradeResult.FAILED)

        with pytest.raises(drillyard.Misuse, match="the episode was over after"):
            env.reset(seed=1, calls=[*env.calls, ("members", {})])


def test_arguments_of_any_type_get_a_proper_response():
    values = deque([None, True, -1, 1e300, "", "tikv0", [], [[]], {"a": {}}])
    with drillyard.Environment("store-lost", max_calls=10_000) as env:
        env.reset(seed=1)
        for tool in env.tools:
            is_harmless = tool["name"] not in ("done", "hand-over", "nothing-wrong", "pages", "wait")
            for _ in range(len(values) * is_harmless):
                values.rotate()
                step = env.step(tool["name"], dict(zip(tool["parameters"]["properties"], values, strict=False)))
                assert "internal error" not in step.text, env.calls[-1]
                if step.done:
                    env.reset(seed=1)


@pytest.mark.parametrize("drill", ["port-taken", "two-at-once", "shift-1", "episode-2"])
def test_the_task_and_the_tools_do_not_reveal_the_drill(drill):
    with drillyard.Environment(drill) as env:
        tools, task = env.tools, env.reset(seed=654321)
        assert tools == env.tools
        assert not re.search(f"{drill}|654321", task)
        assert catalogue.load(drill, 654321).title not in task + json.dumps(tools)
        if drill not in catalogue.GENERATED_DRILLS:
            assert tools == drillyard.Environment("store-lost").tools


def test_a_drill_file_is_read_once(tmp_path):
    path = write_folder(tmp_path / "drills", {"mine": TEMPLATE}) / "mine.toml"
    with drillyard.Environment(path, dialect="anthropic", operator="my model") as env:
        path.unlink()
        env.reset(seed=3)
        assert env.finish().reward == 0
        header = env.tape.events[0]
        assert (header.drill, header.seed, header.operator) == ("mine", 3, "my model")
        assert [tool["name"] for tool in env.tools if "input_schema" in tool] == [
            tool.name for tool in STANDARD_TOOLS.list_tools({})
        ]


def test_a_trial_that_is_void_has_no_reward(tmp_path):
    text = TEMPLATE.replace("when = {}", 'when = { "member.pd0" = "exited" }', 1)  # the symptom never appears
    (path := tmp_path / "no-symptom.toml").write_text(text)
    with drillyard.Environment(path) as env:
        env.reset(seed=1)
        last = env.finish()
        assert (last.done, last.is_void, last.reward, env.grade.reward) == (True, True, None, None)


def test_episodes_run_side_by_side_on_one_event_loop():
    async def play():
        async with drillyard.AsyncEnvironment("store-lost") as env:
            await env.reset(seed=1)
            while not (step := await env.step("pages", {"wait_s": 20})).value:
                pass
            steps = [await env.step(*call) for call in repair_calls(step.value[0]["members"][0])]
            assert (await env.finish()).reward == env.grade.reward == 1
            return steps, env.tape.text

    async def cancel():
        async with drillyard.AsyncEnvironment("store-lost") as env:
            await env.reset(seed=1)
            waiting = asyncio.create_task(env.step("wait", {"seconds": 20}))
            await asyncio.sleep(0.05)
            waiting.cancel()
            assert "members" in (await env.step("members")).value
            assert [call.name for call in env.calls][-1] == "members"

    async def main():
        return await asyncio.gather(play(), play(), cancel())

    first, second, _ = asyncio.run(main())
    assert first == second
    until(lambda: not episode_processes())
