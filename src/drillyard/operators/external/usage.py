"""Adds up the token usage that an agent prints, and notices when some of it is missing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from drillyard.inputs.limits import MAX_NUMBER
from drillyard.model.transcript import ProgramEnd

MAX_OPEN_REPLIES = 1000
# Claude Code's fields for each model. Unlike its `usage`, they include subagents.
_MODEL_FIELDS = {
    "input": ("inputTokens", "cacheReadInputTokens", "cacheCreationInputTokens"),
    "output": ("outputTokens",),
    "cost": ("costUSD",),
}

Usage = dict[str, float]  # has "input", "output" and "cost", as far as they were reported


class UsageCounter:
    def __init__(self) -> None:
        self.is_pending = False  # the agent prints its total at the end of its work, and has not done so yet
        self._totals: Usage = {}
        self._has_gap = False  # the agent has used tokens that it will never report
        self._has_final_total = False
        self._has_unreadable_line = False
        # The input tokens of Claude Code's replies, by ID. They stand in for the total until that is printed.
        self._open_replies = Counter[int]()

    def add(self, reported: Mapping[str, Any]) -> None:
        """Add the usage of one reply, in OpenAI's or Anthropic's form."""
        usage = _parse_usage(reported)
        self._has_gap |= not usage
        self._has_final_total = False
        self._add(usage)

    def add_total(self, event: Mapping[str, Any]) -> None:
        """Add the usage that Claude Code or Codex prints at the end of its work."""
        reported, models = event.get("usage"), event.get("model_usage_since_last_result")
        usage = _parse_usage({"cost": event.get("total_cost_usd")} | reported) if isinstance(reported, dict) else {}
        if not usage:
            self.note_gap()
        else:
            self._open_replies.clear()
            self._has_unreadable_line = False
        if usage and isinstance(models, dict):
            usage["cost"] = 0  # `total_cost_usd` includes the earlier results
            for total, names in _MODEL_FIELDS.items():
                parts = (_sum_fields(model, *names) or 0 for model in models.values() if isinstance(model, dict))
                usage[total] = max(usage.get(total, 0), sum(parts))
        self._add(usage)
        self.is_pending, self._has_final_total = False, True

    def add_open_reply(self, reply_id: str, reported: Mapping[str, Any]) -> None:
        """Note a reply of Claude Code. Its output count dates from the start of the stream, so it is ignored."""
        key = hash(reply_id)
        if key in self._open_replies or len(self._open_replies) < MAX_OPEN_REPLIES:
            self._open_replies[key] = round(_parse_usage(reported).get("input", 0))

    def note_gap(self) -> None:
        self._has_gap = True

    def note_unreadable_line(self) -> None:
        """Note a line that may have held usage. A later total makes up for it."""
        self._has_unreadable_line = True

    def end(self, stderr_tail: str, *, has_finished: bool) -> ProgramEnd:
        """Return the totals. `has_finished` is False if the program failed or was stopped."""
        totals = dict(self._totals)
        if self._open_replies:
            totals["input"] = totals.get("input", 0) + self._open_replies.total()
        is_cut_short = self._has_unreadable_line or not (has_finished or self._has_final_total)
        return ProgramEnd(
            input_tokens=round(totals["input"]) if "input" in totals else None,
            output_tokens=round(totals["output"]) if "output" in totals else None,
            cost=round(totals["cost"], 9) if "cost" in totals else None,
            stderr_tail=stderr_tail,
            is_usage_incomplete=(
                self.is_pending or self._has_gap or bool(self._open_replies) or (bool(totals) and is_cut_short)
            ),
        )

    def _add(self, usage: Usage) -> None:
        for name, value in usage.items():
            self._totals[name] = min(self._totals.get(name, 0) + value, MAX_NUMBER)


def _parse_usage(reported: Mapping[str, Any]) -> Usage:
    """OpenAI's `prompt_tokens` includes the cached tokens, whereas Anthropic's `input_tokens` leaves them out."""
    alternatives = {
        "input": (("prompt_tokens",), ("input_tokens", "cache_creation_input_tokens", "cache_read_input_tokens")),
        "output": (("completion_tokens",), ("output_tokens",)),
        "cost": (("cost",),),
    }
    usage: Usage = {}
    for total, forms in alternatives.items():
        if values := [value for names in forms if (value := _sum_fields(reported, *names)) is not None]:
            usage[total] = next(filter(None, values), 0)
    return usage


def _sum_fields(reported: Mapping[str, Any], *names: str) -> float | None:
    values: list[float] = [
        value
        for value in map(reported.get, names)
        if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= MAX_NUMBER
    ]
    return sum(values) if values else None
