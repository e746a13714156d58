"""Extracts token usage and cost from the JSON lines that an operator's program prints."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from drillyard.campaigns.records import TokenUsage
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import MAX_NUMBER, BadInput

_INPUT = ("input_tokens", "prompt_tokens", "cache_creation_input_tokens", "cache_read_input_tokens")
_OUTPUT = ("output_tokens", "completion_tokens")


def parse_usage(output: str) -> TokenUsage:
    """Sum the usage from every output line that is a JSON object with a `usage` field."""
    reports = []
    for line in output.split("\n"):
        if line.startswith("{") and '"usage"' in line:
            with suppress(BadInput):
                if isinstance(usage := (report := parse_json(line, "a line")).get("usage"), dict):
                    reports.append({"cost": report.get("total_cost_usd")} | usage)
    inputs, outputs, cost = (_sum_fields(reports, names) for names in (_INPUT, _OUTPUT, ("cost",)))
    return TokenUsage(input_tokens=_round_or_none(inputs), output_tokens=_round_or_none(outputs), cost=cost)


def _sum_fields(reports: Iterable[Mapping[str, Any]], names: Iterable[str]) -> float | None:
    values = [report.get(name) for report in reports for name in names]
    numbers = [
        value
        for value in values
        if isinstance(value, int | float) and type(value) is not bool and 0 <= value <= MAX_NUMBER
    ]
    return math.fsum(numbers) if numbers else None


def _round_or_none(value: float | None) -> int | None:
    return None if value is None else round(value)
