"""Declares a tool in the form that a model provider requires.

No single schema suits all providers: OpenAI's strict mode requires every property, and Gemini's `parameters` field
rejects `additionalProperties`, which strict mode needs. The session accepts the calls of every dialect.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from drillyard.operators.tool_types import Tool

Json = dict[str, Any]


def _declare_standard(tool: Tool) -> Json:
    return {"name": tool.name, "description": tool.about, "parameters": tool.schema}


def _declare_for_anthropic(tool: Tool) -> Json:
    return {"name": tool.name, "description": tool.about, "input_schema": tool.schema}


def _declare_for_openai_strict(tool: Tool) -> Json:
    properties = _simplify_properties(tool)
    for name in properties.keys() - tool.required:
        properties[name]["type"] = [properties[name]["type"], "null"]
        if "enum" in properties[name]:
            properties[name]["enum"] = [*properties[name]["enum"], None]
    schema = tool.schema | {"properties": properties, "required": list(properties)}
    return _declare_standard(tool) | {"parameters": schema, "strict": True}


def _declare_for_gemini(tool: Tool) -> Json:
    schema = {"type": "object", "properties": _simplify_properties(tool), "required": list(tool.required)}
    return {"name": tool.name, "description": tool.about} | ({"parameters": schema} if tool.properties else {})


def _simplify_properties(tool: Tool) -> dict[str, Json]:
    """Move defaults into the descriptions, and turn a free-form object into a string that contains it."""
    properties = {name: dict(schema) for name, schema in tool.properties.items()}
    for schema in properties.values():
        if "default" in schema:
            schema["description"] += f" (default: {schema.pop('default')})"
        if schema["type"] == "object":
            schema.update(type="string", description=f"{schema['description']}, as a JSON object")
    return properties


DIALECTS: Mapping[str, Callable[[Tool], Json]] = {
    "standard": _declare_standard,
    "anthropic": _declare_for_anthropic,
    "openai-strict": _declare_for_openai_strict,
    "gemini": _declare_for_gemini,
}
