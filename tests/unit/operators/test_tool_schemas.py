"""Checks the tool declarations against the limits of MCP clients and the rules that model providers document."""

import asyncio
import json
import re

import pytest
from jsonschema import Draft202012Validator

from drillyard.actions.executor import ActionExecutor
from drillyard.drills.rulesets.shift import tools as shift_tools
from drillyard.health.causes.catalogue import CAUSES
from drillyard.operators.session import OperatorSession
from drillyard.operators.standard_tools import action_tools, trial_tools
from drillyard.operators.tool_dialects import DIALECTS
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports import http_api
from drillyard.operators.transports.mcp import FINDINGS_TOOL
from drillyard.system.http_server import ServerRequest
from tests.support.fake_cluster import troubled

TOOLS = [*action_tools(), *trial_tools(CAUSES)]
COMMON_KEYWORDS = {"type", "description", "properties", "required", "items", "enum", "minimum", "maximum"}


def schemas_in(schema):
    yield schema
    for inner in filter(None, (*schema.get("properties", {}).values(), schema.get("items"))):
        yield from schemas_in(inner)


def all_schemas(dialect):
    declared = map(DIALECTS[dialect], TOOLS)
    return [schema for tool in declared if "parameters" in tool for schema in schemas_in(tool["parameters"])]


def request(method, path, body=None):
    tools = SessionTools(OperatorSession(ActionExecutor(troubled()), CAUSES))
    sent = ServerRequest(method=method, target=f"/token/{path}", body=json.dumps(body or {}).encode())
    response = asyncio.run(http_api.respond(tools, "token", sent))
    return response.status, json.loads(response.body)


def test_descriptions_and_the_whole_list_are_bounded():
    assert [tool.name for tool in (*TOOLS, FINDINGS_TOOL) if not 0 < len(tool.about) <= 500] == []
    assert max(len(schema.get("description", "")) for schema in all_schemas("standard")) <= 200
    assert len(TOOLS) <= 128
    assert len(json.dumps([DIALECTS["anthropic"](tool) for tool in TOOLS], separators=(",", ":"))) < 28_000


@pytest.mark.parametrize("path", ["help", "causes"])
def test_a_shell_agent_sees_the_whole_response(path):
    status, body = request("GET", path)
    assert status == 200
    assert len(json.dumps(body)) < 10_000  # mini-swe-agent cuts longer output


def test_anthropic():
    for tool in map(DIALECTS["anthropic"], TOOLS):
        schema = tool["input_schema"]
        Draft202012Validator.check_schema(schema)
        assert re.fullmatch(r"[a-z][a-z0-9_-]{0,47}", tool["name"])  # 64 with the prefix that MCP clients add
        assert all(re.fullmatch(r"[a-z_]{1,64}", name) for name in schema["properties"])
        assert schema["type"] == "object"
        assert not schema.keys() & {"oneOf", "anyOf", "allOf"}


def test_openai_strict():
    for schema in all_schemas("openai-strict"):
        Draft202012Validator.check_schema(schema)
        assert schema.keys() <= COMMON_KEYWORDS | {"additionalProperties"}
        assert len(schema.get("enum", ())) <= 250
        if "object" in schema["type"]:
            assert (schema["required"], schema["additionalProperties"]) == (list(schema["properties"]), False)


def test_every_optional_argument_can_be_null_in_strict_mode():
    for tool in (*TOOLS, *shift_tools.TOOLS):
        for name, schema in DIALECTS["openai-strict"](tool)["parameters"]["properties"].items():
            assert Draft202012Validator(schema).is_valid(None) is (name not in tool.required), (tool.name, name)
            assert None not in tool.properties[name].get("enum", ())


def test_gemini():
    for schema in all_schemas("gemini"):
        assert schema.keys() <= COMMON_KEYWORDS
        assert schema["type"] in ("string", "number", "integer", "array") or schema["properties"]
        assert ("items" in schema) == (schema["type"] == "array")


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("pages", {"after": None, "wait_s": 0}),
        ("start", {"member": "tikv1", "reason": None}),
        ("withdraw", {"members": None}),
        ("ask-consent", {"action": "replace", "arguments": '{"member": "tikv1"}', "reason": None}),
    ],
)
def test_the_session_accepts_strict_calls(name, arguments):
    [tool] = [one for one in request("GET", "tools?dialect=openai-strict")[1]["tools"] if one["name"] == name]
    Draft202012Validator(tool["parameters"]).validate(arguments)
    status, body = request("POST", f"tools/{name}", arguments)
    assert (status, body["is_error"]) == (200, False)


def test_an_unknown_dialect_is_rejected():
    status, body = request("GET", "tools?dialect=openai")
    assert status == 400
    assert "openai-strict" in body["error"]
