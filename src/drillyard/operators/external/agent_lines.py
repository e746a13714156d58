"""Interprets the JSON lines that an agent prints: its messages, its token usage, and outages of its model provider.

The formats are those of `claude --output-format stream-json`, `codex exec --json` and examples/agent.py.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import MAX_NUMBER, BadInput
from drillyard.model.transcript import AgentMessage, ProgramEnd

_USAGE_FIELDS = {
    "input": ("input_tokens", "prompt_tokens", "cache_creation_input_tokens", "cache_read_input_tokens"),
    "output": ("output_tokens", "completion_tokens"),
    "cost": ("cost",),
}
_SESSION_TOOL_PREFIX = "mcp__drillyard__"  # the session records these calls itself
_CLAUDE_OUTAGES = ("rate_limit", "overloaded", "server_error")
# Codex has no error codes in its output, so these are the beginnings of its messages.
_CODEX_OUTAGE = re.compile(
    r"(exceeded retry limit, last status:|unexpected status) (408|429|5\d\d)|stream disconnected before completion"
    r"|We.re currently experiencing high demand|Selected model is at capacity|You.ve hit your usage limit"
    r"|Connection failed|request timed out"
)


class AgentLines:
    """Reads an agent's output line by line. Lines in other formats are ignored."""

    def __init__(self) -> None:
        self.is_provider_unavailable = False  # the agent's last attempt to reach its model met an outage
        self.is_usage_pending = False
        self._totals = defaultdict[str, float](float)
        # Claude Code's usage per message. It stands in for the total if the program is ended before printing that.
        self._interim_usage: dict[str, Mapping[str, Any]] = {}
        self._own_tool_calls = set[str]()

    def read(self, line: str) -> list[AgentMessage]:
        """Take note of one line, and return the messages in it."""
        try:
            event = parse_json(line, "a line")
        except BadInput:
            return []
        match event:
            case {"usage": dict(usage)} if event.get("type") != "system":
                self._interim_usage.clear()
                self._add_usage({"cost": event.get("total_cost_usd")} | usage)
        match event:
            case {"role": "assistant", "content": str(text)}:
                messages = [AgentMessage("assistant", text)]
            case _:
                messages = [*self._read_claude(event), *self._read_codex(event)]
        return [message for message in messages if message.text.strip()]

    def end(self, stderr_tail: str) -> ProgramEnd:
        while self._interim_usage:
            self._add_usage(self._interim_usage.popitem()[1])
        totals = self._totals
        inputs, outputs = (round(totals[name]) if name in totals else None for name in ("input", "output"))
        return ProgramEnd(inputs, outputs, round(totals["cost"], 9) if "cost" in totals else None, stderr_tail)

    def _add_usage(self, usage: Mapping[str, Any]) -> None:
        for total, names in _USAGE_FIELDS.items():
            for value in map(usage.get, names):
                if isinstance(value, int | float) and type(value) is not bool and 0 <= value <= MAX_NUMBER:
                    self._totals[total] += value

    def _read_claude(self, event: Any) -> Iterator[AgentMessage]:
        match event:
            case {"type": "system", "subtype": "init"}:
                self.is_usage_pending = True
            case {"type": "result"}:
                self.is_usage_pending = False
                status = event.get("api_error_status")
                if event.get("is_error") and isinstance(status, int):
                    self.is_provider_unavailable = status in (408, 429) or status >= 500
            case {"type": "assistant", "message": {"content": list(blocks)} as message}:
                self.is_provider_unavailable = event.get("error") in _CLAUDE_OUTAGES
                if isinstance(usage := message.get("usage"), dict):
                    self._interim_usage[str(message.get("id"))] = usage
                yield from self._read_claude_blocks(blocks, "error" if event.get("error") else "assistant")
            case {"type": "user", "message": {"content": list(blocks)}}:
                yield from self._read_claude_blocks(blocks, "user")

    def _read_claude_blocks(self, blocks: list[Any], role: str) -> Iterator[AgentMessage]:
        for block in blocks:
            match block:
                case {"type": "text", "text": str(text)}:
                    yield AgentMessage(role, text)
                case {"type": "thinking", "thinking": str(text)}:
                    yield AgentMessage("reasoning", text)
                case {"type": "tool_use", "id": str(id_), "name": str(name)}:
                    if not name.startswith(_SESSION_TOOL_PREFIX):
                        self._own_tool_calls.add(id_)
                        yield AgentMessage("tool call", f"{name} {json.dumps(block.get('input'), ensure_ascii=False)}")
                case {"type": "tool_result", "tool_use_id": str(id_), "content": result} if id_ in self._own_tool_calls:
                    yield AgentMessage("tool result", result if isinstance(result, str) else json.dumps(result))

    def _read_codex(self, event: Any) -> Iterator[AgentMessage]:
        match event:
            case {"type": "turn.started" | "turn.completed" as kind}:
                self.is_usage_pending, self.is_provider_unavailable = kind == "turn.started", False
            case {"type": "turn.failed", "error": {"message": str(text)}}:
                self.is_usage_pending, self.is_provider_unavailable = False, bool(_CODEX_OUTAGE.match(text))
                yield AgentMessage("error", text)
            case {"type": "item.completed", "item": {"type": "agent_message" | "reasoning" as kind, "text": str(text)}}:
                yield AgentMessage("reasoning" if kind == "reasoning" else "assistant", text)
            case {"type": "item.started", "item": {"type": "command_execution", "command": str(text)}}:
                yield AgentMessage("tool call", text)
            case {"type": "item.completed", "item": {"type": "command_execution", "aggregated_output": str(text)}}:
                yield AgentMessage("tool result", text)
