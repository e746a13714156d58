"""Tests of reading agents' JSON lines. tests/real/test_agents.py checks the formats with the agents themselves."""

import json

import pytest

from drillyard.operators.external.agent_lines import AgentLines


def claude_says(*blocks, id_="one", **more):
    return {"type": "assistant", "message": {"id": id_, "content": blocks, "usage": {"input_tokens": 7}}, **more}


def read(*events):
    lines = AgentLines()
    return lines, [(one.role, one.text) for event in events for one in lines.read(json.dumps(event))]


@pytest.mark.parametrize(
    ("output", "usage"),
    [
        ('thinking\n{"usage": {"prompt_tokens": 5, "completion_tokens": 2}}\n' * 2, (10, 4, None)),
        ('{"total_cost_usd": 0.5, "usage": {"input_tokens": 1, "cache_read_input_tokens": 9}}', (10, None, 0.5)),
        ('{"usage": {"cost": 0.25}}\r\n{"usage": {"cost": 0.5', (None, None, 0.25)),
        ('{"usage": {"input_tokens": -1, "output_tokens": true, "cost": "1"}}\n{"usage": 3}', (None, None, None)),
    ],
)
def test_usage(output, usage):
    lines = AgentLines()
    for line in output.split("\n"):
        lines.read(line)
    end = lines.end("")
    assert (end.input_tokens, end.output_tokens, end.cost) == usage


def test_usage_per_message_counts_only_without_a_total():
    events = claude_says(), claude_says(), claude_says(id_="two")
    assert read(*events)[0].end("").input_tokens == 14
    assert read(*events, {"type": "result", "usage": {"input_tokens": 15}})[0].end("").input_tokens == 15


def test_only_tools_outside_the_session_become_messages():
    uses = [{"type": "tool_use", "id": name, "name": name, "input": {}} for name in ("mcp__drillyard__logs", "Bash")]
    results = [{"type": "tool_result", "tool_use_id": use["id"], "content": f"from {use['id']}"} for use in uses]
    _, messages = read(claude_says(*uses), {"type": "user", "message": {"content": results}})
    assert messages == [("tool call", "Bash {}"), ("tool result", "from Bash")]


@pytest.mark.parametrize(
    ("events", "is_outage"),
    [
        ([claude_says(error="rate_limit")], True),
        ([claude_says(error="rate_limit"), claude_says()], False),
        ([claude_says({"type": "text", "text": "API Error: 429"}), {"type": "result", "is_error": True}], False),
        ([{"type": "turn.failed", "error": {"message": "unexpected status 503 Service Unavailable"}}], True),
        ([{"type": "turn.failed", "error": {"message": "unexpected status 401: unexpected status 503"}}], False),
        ([{"type": [], "message": 1}, claude_says(3, {"type": "text", "text": None}, error={})], False),
    ],
)
def test_the_words_of_a_model_cannot_declare_an_outage(events, is_outage):
    assert read(*events)[0].is_provider_unavailable is is_outage
