"""Whatever an operator sends, its tape stays small and readable, and no action runs with shortened arguments."""

import asyncio
import json
from dataclasses import replace
from functools import reduce

import pytest

from drillyard.actions.executor import ActionExecutor, available_actions
from drillyard.actions.oversized import MAX_ARGUMENTS, shorten_call
from drillyard.actions.requests import Outcome, Policy
from drillyard.drills.rulesets.shift.toolset import PLAIN_TOOLS
from drillyard.drills.trial.external_changes import ExternalChangeLimiter, external_action_event
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import MAX_RECORDING_BYTES, MIB
from drillyard.model.tape import ActionEvent, CallEvent, DiagnosisEvent, ResolutionEvent, events_of_type
from drillyard.operators.quotas import SessionQuotas, size_on_tape
from drillyard.operators.session import OperatorSession, SessionTerms
from drillyard.operators.standard_tools import STANDARD_TOOLS
from drillyard.operators.tools import SessionTools
from tests.support.fake_cluster import troubled

LONG = "x" * 100_000
OVERSIZED = {
    "text": LONG,
    "quantity": "0" * 100_000 + "5s",
    "list": ["tikv1"] * 10_000,
    "names": [LONG],
    "table": {LONG: 1},
    "nesting": reduce(lambda inner, _: [inner], range(62), []),
}


def make_session(**terms):
    tape = []
    session = OperatorSession(
        ActionExecutor(troubled(), Policy.ALL),
        {"killed": ""},
        members=("tikv1",),
        on_record=tape.append,
        terms=SessionTerms(has_jobs=True, **terms),
    )
    return session, tape


@pytest.mark.parametrize("toolset", [STANDARD_TOOLS, PLAIN_TOOLS], ids=["drill", "shift"])
@pytest.mark.parametrize("value", OVERSIZED.values(), ids=OVERSIZED)
def test_no_argument_of_any_tool_is_stored_or_repeated_whole(toolset, value):
    session, tape = make_session(toolset=toolset)

    async def respond(tools, name, arguments):
        try:
            return json.dumps((await tools.call(name, arguments)).value)
        except DrillyardError as error:
            return str(error)

    async def scenario():
        tools = SessionTools(session)
        assert len(await respond(tools, LONG, {LONG: value})) < 3000
        for tool in toolset.list_tools(session.causes):
            valid = {key: one["enum"][0] for key, one in tool.properties.items() if "enum" in one}
            for key in tool.properties.keys() - {"wait_s", "seconds"}:
                arguments = dict.fromkeys(tool.properties, value) | valid | {key: value, "reason": value}
                arguments.pop("seconds", None)
                assert len(await respond(tools, tool.name, arguments)) < 3000, (tool.name, key)

    asyncio.run(scenario())
    assert session.executor.cluster.asked == []
    assert max(map(size_on_tape, tape)) < 20_000
    for event in tape:
        parse_json(event.line(), "the tape")


@pytest.mark.parametrize("value", [*OVERSIZED.values(), 10**5000], ids=[*OVERSIZED, "number"])
def test_a_shortened_argument_is_invalid_and_stays_as_it_is(value):
    for action in available_actions():
        assert len(action.parameters) < MAX_ARGUMENTS
        for parameter in action.parameters:
            call = shorten_call(action.name, {parameter.name: value})
            assert shorten_call(*call) == call
            with pytest.raises(DrillyardError):
                parameter.parse_value(call[1][parameter.name])


def test_surplus_arguments_do_not_hide_an_actions_own():
    session, tape = make_session(is_virtual=True)
    result = asyncio.run(session.call("remove-store", {**dict.fromkeys(map(str, range(5000))), "member": "tikv1"}))
    assert result.outcome is Outcome.REFUSED
    assert [(len(event.arguments), event.arguments["member"]) for event in tape] == [(MAX_ARGUMENTS + 1, "tikv1")] * 2


def test_a_long_reason_is_cut_and_the_action_runs():
    session, tape = make_session(is_virtual=True)
    assert asyncio.run(session.act("start", LONG, member="tikv1")).outcome is Outcome.DONE
    assert [(type(event), len(event.reason)) for event in tape] == [(CallEvent, 2000), (ActionEvent, 2000)]


def test_reads_past_the_budget_leave_room_for_attempted_changes():
    session, tape = make_session(calls=2)

    async def scenario():
        results = [await session.act(name, member="tikv1") for name in ["logs"] * 300 + ["remove-store"] * 300]
        assert all("limit on action calls (2)" in result.why for result in results[2:])

    asyncio.run(scenario())
    assert [event.name for event in tape] == ["logs"] * 102 + ["remove-store"] * 100
    assert session.diagnose("killed", ["tikv1"]) == ""


@pytest.mark.parametrize("is_virtual", [False, True])
def test_concurrent_calls_without_a_budget_cannot_overfill_the_tape(is_virtual):
    session, tape = make_session(is_virtual=is_virtual)
    arguments = dict.fromkeys("abcdefghijklmnop", "\0" * 4000)

    async def scenario():
        await asyncio.gather(*(session.call("logs", arguments) for _ in range(60)))
        return await session.act("start", member="tikv1")

    assert asyncio.run(scenario()).why.startswith("not recorded")
    assert session.executor.cluster.asked == []
    assert sum(map(size_on_tape, tape)) < 17 * MIB
    session.finish()
    assert isinstance(tape[-1], ResolutionEvent)


def test_answers_have_quotas_of_their_own():
    session, tape = make_session()
    for _ in range(2001):
        consent, detection = session.ask_consent(LONG, {"member": LONG}, LONG), session.report_detection("down")
    assert all(text.startswith("not recorded") for text in (consent.text, detection))
    assert [session.diagnose("killed", ["tikv1"]) for _ in range(2001)][-2:] == [
        "",
        "not recorded: you have reached the limit on diagnoses in one trial",
    ]
    assert len(events_of_type(tape, DiagnosisEvent)) == 2000
    assert sum(map(size_on_tape, tape)) < 2 * MIB


def test_all_quotas_together_leave_half_of_a_tape_to_the_trial():
    quotas, limiter = SessionQuotas(), ExternalChangeLimiter()
    everything = [*(getattr(quotas, name) for name in quotas.__slots__), limiter._quota, limiter._reserve]
    assert sum(quota.bytes_left for quota in everything) < MAX_RECORDING_BYTES / 2


def test_a_flood_from_outside_the_session_does_not_hide_a_new_harm():
    limiter = ExternalChangeLimiter()
    noise = external_action_event("pd-request", {"request": "POST /config", "body": "x" * (MIB // 2)})
    assert limiter.admit(replace(noise, arguments={"body": "x" * MIB}), {}).arguments["body"].endswith("…")
    assert [limiter.admit(noise, {}) for _ in range(20)] == [noise] * 16 + [None] * 4
    harm = external_action_event("remove-store", {"member": "tikv1"})
    assert [limiter.admit(harm, {}) for _ in range(2)] == [harm, None]
