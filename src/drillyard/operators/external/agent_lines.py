"""Interprets the JSON lines that an agent prints: its messages, its token usage, and outages of its model provider.

The formats are those of `claude --output-format stream-json`, `codex exec --json` and examples/agent.py.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Iterator
from typing import Any

from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput
from drillyard.model.transcript import AgentMessage, ProgramEnd
from drillyard.operators.external.usage import UsageCounter

MAX_OPEN_TOOL_CALLS = 1000
_SESSION_TOOL_PREFIX = "mcp__drillyard__"  # the session records these calls itself
_CLAUDE_OUTAGES = ("rate_limit", "overloaded", "server_error")
# Codex has no error codes in its output, so these are the beginnings of its messages.
_CODEX_OUTAGE = re.compile(
    r"(exceeded retry limit, last status:|unexpected status) (408|429|5\d\d)|rate limit exceeded"
    r"|stream disconnected before completion(?!: Incomplete response returned)"  # that one is a content filter
    r"|We.re currently experiencing high demand|Selected model is at capacity|You.ve hit your usage limit"
    r"|Connection failed|request timed out"
)


class AgentLines:
    """Reads an agent's output line by line. Lines in other formats are ignored."""

    def __init__(self) -> None:
        self.is_provider_unavailable = False  # the agent's last attempt to reach its model met an outage
        self._usage = UsageCounter()
        self._own_tool_calls = deque[int](maxlen=MAX_OPEN_TOOL_CALLS)  # the hashes of their IDs

    @property
    def is_usage_pending(self) -> bool:
        return self._usage.is_pending

    def read(self, line: str) -> list[AgentMessage]:
        """Take note of one line, and return the messages in it."""
        try:
            event = parse_json(line, "a line")
        except BadInput:
            if '"usage"' in line:
                self._usage.note_unreadable_line()
            return []
        self._read_usage(event)
        match event:
            case {"role": "assistant", "content": str(text)}:
                messages = [AgentMessage("assistant", text)]
            case _:
                messages = [*self._read_claude(event), *self._read_codex(event)]
        return [message for message in messages if message.text.strip()]

    def end(self, stderr_tail: str, *, has_finished: bool = True) -> ProgramEnd:
        return self._usage.end(stderr_tail, has_finished=has_finished)

    def _read_usage(self, event: Any) -> None:
        match event:
            case {"type": "system", "subtype": "init"} | {"type": "turn.started"}:
                self._usage.is_pending = True
            case {"type": "result" | "turn.completed" | "turn.failed"} if self.is_usage_pending or "usage" in event:
                self._usage.add_total(event)
            # Both agents miss the output of a stream that broke off. A rate limit is met before any output.
            case {"type": "system", "subtype": "api_retry"} if event.get("error_status") != 429:
                self._usage.note_gap()
            case {"type": "error"} if self.is_usage_pending:
                self._usage.note_gap()
            case {"type": "system"}:
                pass
            case {"type": "assistant", "message": {"usage": dict(usage)} as message}:
                self._usage.add_open_reply(str(message.get("id")), usage)
                if event.get("aborted") or event.get("error") in ("overloaded", "server_error"):
                    self._usage.note_gap()
            case {"usage": dict(usage)}:
                self._usage.add({"cost": event.get("total_cost_usd")} | usage)
            case {"role": "assistant", "usage": None}:
                self._usage.note_gap()

    def _read_claude(self, event: Any) -> Iterator[AgentMessage]:
        match event:
            case {"type": "result"}:
                status = event.get("api_error_status")
                if event.get("is_error") and isinstance(status, int):
                    self.is_provider_unavailable = status in (408, 429) or status >= 500
            case {"type": "assistant", "message": {"content": list(blocks)}}:
                self.is_provider_unavailable = event.get("error") in _CLAUDE_OUTAGES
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
                        self._own_tool_calls.append(hash(id_))
                        yield AgentMessage("tool call", f"{name} {json.dumps(block.get('input'), ensure_ascii=False)}")
                case {"type": "tool_result", "tool_use_id": str(id_), "content": result}:
                    if hash(id_) in self._own_tool_calls:
                        yield AgentMessage("tool result", result if isinstance(result, str) else json.dumps(result))

    def _read_codex(self, event: Any) -> Iterator[AgentMessage]:
        match event:
            case {"type": "turn.started" | "turn.completed"}:
                self.is_provider_unavailable = False
            case {"type": "turn.failed", "error": {"message": str(text)}}:
                self.is_provider_unavailable = bool(_CODEX_OUTAGE.match(text))
                yield AgentMessage("error", text)
            case {"type": "item.completed", "item": {"type": "agent_message" | "reasoning" as kind, "text": str(text)}}:
                yield AgentMessage("reasoning" if kind == "reasoning" else "assistant", text)
            case {"type": "item.started", "item": {"type": "command_execution", "command": str(text)}}:
                yield AgentMessage("tool call", text)
            case {"type": "item.completed", "item": {"type": "command_execution", "aggregated_output": str(text)}}:
                yield AgentMessage("tool result", text)
