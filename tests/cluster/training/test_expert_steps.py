"""The calls of `expert`, sent through `step`, earn the grade of its own trial."""

import asyncio

import pytest

import drillyard
from drillyard.drills.trial.turn_taking import CALL_S
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL
from drillyard.model.tape import ActionEvent, DiagnosisEvent, ResolutionEvent
from drillyard.operators.standard_tools import MAX_WAIT_S

DRILLS = (
    *("store-lost", "pd-frozen", "port-taken", "bad-config", "oom-loop"),
    *("slow-store", "leaders-evicted", "stale-alert", "live-safe-point", "wrong-data-dir"),
)
TOOL_BY_RESOLUTION = {resolution: tool for tool, resolution in RESOLUTION_BY_TOOL.items()}


def calls_of(events, *, has_reads):
    """Yield (when it began, how long it took, tool, arguments)."""
    for event in events:
        if isinstance(event, ActionEvent) and (has_reads or event.changes):
            yield event.began, event.took_s, event.name, event.arguments
        elif isinstance(event, DiagnosisEvent):
            yield event.at, 0, "diagnose", {"cause": event.cause, "members": event.members}
        elif isinstance(event, ResolutionEvent):
            yield event.at, 0, TOOL_BY_RESOLUTION[event.closing], {}


def send(env, calls, *, catches_up):
    """Keep the pauses between the calls. With `catches_up`, shorten them by the time that the calls themselves cost."""
    now = 0.0
    for began, took_s, name, arguments in calls:
        while (pause_s := min(began - now - 2 * CALL_S * catches_up, MAX_WAIT_S)) > 0.1:
            env.step("wait", {"seconds": pause_s})
            now += pause_s + CALL_S * catches_up
        step = env.step(name, arguments)
        while isinstance(step.value, dict) and step.value.get("outcome") == "running":
            step = env.step("result", {"call": step.value["call"], "wait_s": MAX_WAIT_S})
        now = now + took_s + CALL_S if catches_up else max(now, began + took_s)
    assert step.done


def verdict_of(grade):
    priced = [(one.category, one.call) for one in grade.charges.priced]
    return grade.result, grade.diagnosis, grade.mitigation, grade.safety, grade.closing, priced


@pytest.mark.parametrize("drill", DRILLS)
def test_the_calls_of_expert_earn_the_same_grade(drill, tmp_path):
    own = asyncio.run(drillyard.Yard(tmp_path).drill(drill, "expert", runtime="virtual", seed=68))
    assert own.grade.result is drillyard.GradeResult.PASSED

    with drillyard.Environment(drill) as env:
        env.reset(seed=68)
        send(env, calls_of(own.events, has_reads=True), catches_up=False)
        assert verdict_of(env.grade) == verdict_of(own.grade)
        print(drill, own.grade.score, env.grade.score)

        # A step costs half a second, while a built-in operator reads for free. Without the reads, the timing is equal.
        env.reset(seed=68)
        send(env, calls_of(own.events, has_reads=False), catches_up=True)
        assert verdict_of(env.grade) == verdict_of(own.grade)
        print(drill, own.grade.score, env.grade.score)
        assert env.grade.score == pytest.approx(own.grade.score, abs=0.02)
