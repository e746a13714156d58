"""A tool's description and its result."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Tool:
    name: str
    about: str
    properties: Mapping[str, Any] = field(default_factory=dict)
    required: tuple[str, ...] = ()
    is_reading: bool = False
    may_destroy: bool = False  # the tool's changes to the cluster are not purely additive, as MCP defines it

    @property
    def schema(self) -> dict[str, Any]:
        fields = {"properties": dict(self.properties), "required": list(self.required)}
        return {"type": "object", **fields, "additionalProperties": False}


@dataclass(frozen=True, slots=True)
class ToolResult:
    value: Any
    is_error: bool = False
    truncated: str = ""  # says what is missing from `value`, if anything

    def to_json(self) -> dict[str, Any]:
        note = {"truncated": self.truncated} if self.truncated else {}
        return {"value": self.value, "is_error": self.is_error, **note}
