"""Tests of reading agents' JSON lines. tests/real/test_agents.py checks the formats with the agents themselves."""

import json
from pathlib import Path

import pytest

from drillyard.drills.reports.text_report import format_usage
from drillyard.operators.external.agent_lines import AgentLines
from drillyard.operators.external.supervisor import LINE_TOO_LONG

# What Claude Code 2.1.358 and Codex 0.177.4 printed against a mock model, with only the `init` line shortened. Each
# complete reply had 1,000 input and 500 output tokens.
RECORDINGS = Path(__file__).parent / "agent_output"
REPLY = '{"usage": {"prompt_tokens": 5, "completion_tokens": 2}}'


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
        (
            '{"usage": {"prompt_tokens": 10, "cache_read_input_tokens": 8, "cache_creation_input_tokens": 1}}',
            (10, None, None),
        ),
        (
            '{"usage": {"prompt_tokens": 5, "input_tokens": 5, "completion_tokens": 2, "output_tokens": 2}}',
            (5, 2, None),
        ),
        ('{"usage": {"prompt_tokens": 0, "input_tokens": 5}}', (5, None, None)),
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


def read_recording(name):
    return read(*map(json.loads, (RECORDINGS / f"{name}.jsonl").read_text("utf-8").splitlines()))[0]


@pytest.mark.parametrize(
    ("name", "is_outage", "usage"),
    [
        ("codex-output-limit", False, "unknown"),
        ("codex-content-filter", False, "unknown"),
        ("codex-rate-limit-in-the-stream", True, "unknown"),
        ("codex-slow-down-in-the-stream", True, "unknown"),
        ("codex-server-error-in-the-stream", True, "unknown"),
        ("codex-overloaded-in-the-stream", True, "unknown"),
        ("codex-context-too-long", False, "unknown"),
        ("codex-http-429-rate-limit", True, "unknown"),
        ("codex-http-429-slow-down", True, "unknown"),
        ("codex-http-503", True, "unknown"),
        ("claude-normal", False, "1,000 input tokens, 500 output tokens, cost 0.014"),
        ("claude-two-results", False, "2,000 input tokens, 1,000 output tokens, cost 0.028"),
        ("claude-output-limit", False, "4,000 input tokens, 2,000 output tokens, cost 0.056"),
        ("claude-refusal", False, "2,000 input tokens, 1,000 output tokens, cost 0.028"),
        ("claude-overloaded-in-the-stream", True, "at least 2,000 input tokens, 2 output tokens, cost 0 (incomplete)"),
        (
            "claude-server-error-in-the-stream",
            True,
            "at least 1,000 input tokens, 1 output tokens, cost 0 (incomplete)",
        ),
        ("claude-http-429", True, "0 input tokens, 0 output tokens, cost 0"),
    ],
)
def test_the_endings_of_real_agents(name, is_outage, usage):
    lines = read_recording(name)
    assert (lines.is_provider_unavailable, lines.is_usage_pending) == (is_outage, False)
    assert format_usage(lines.end("", has_finished=False)) == usage


def test_the_output_tokens_of_a_stopped_claude_code_are_unknown():
    lines, _ = read(*map(json.loads, (RECORDINGS / "claude-normal.jsonl").read_text("utf-8").splitlines()[:-1]))
    end = lines.end("", has_finished=False)
    assert (end.input_tokens, end.output_tokens, end.is_usage_incomplete) == (1000, None, True)


def test_subagents_are_counted():
    models = {"a": {"inputTokens": 5, "outputTokens": 2}, "b": {"cacheReadInputTokens": 30, "outputTokens": 4}}
    result = {"type": "result", "usage": {"input_tokens": 5, "output_tokens": 2}}
    end = read(result | {"model_usage_since_last_result": models})[0].end("")
    assert (end.input_tokens, end.output_tokens) == (35, 6)


@pytest.mark.parametrize(
    ("output", "has_finished", "is_incomplete"),
    [
        ([REPLY], True, False),
        ([REPLY], False, True),
        ([], False, False),
        ([REPLY, REPLY[:-3]], True, True),
        ([REPLY, LINE_TOO_LONG.decode()], True, True),
        ([REPLY, '{"role": "assistant", "content": "hello", "usage": null}'], True, True),
        (['{"type": "turn.started"}'], False, True),
        ([LINE_TOO_LONG.decode(), '{"type": "turn.completed", "usage": {"input_tokens": 1}}'], False, False),
    ],
)
def test_missing_usage_is_marked(output, has_finished, is_incomplete):
    lines = AgentLines()
    for line in output:
        lines.read(line)
    assert lines.end("", has_finished=has_finished).is_usage_incomplete is is_incomplete
