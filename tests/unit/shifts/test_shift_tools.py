import ast
import asyncio
import inspect
import itertools
import re

import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.actions.table import action_named, actions
from drillyard.drills.rulesets.shift import tools as shift_tools
from drillyard.drills.rulesets.shift.generator import generate_shift
from drillyard.drills.trial.options import build_session_terms
from drillyard.inputs.limits import BadInput
from drillyard.operators.session import OperatorSession
from drillyard.operators.tool_dialects import DIALECTS
from drillyard.operators.tools import SessionTools
from tests.support.fake_cluster import troubled

STORE = {"member": "tikv1"}


def translate(tool, arguments):
    shift_tools.check_call(tool, arguments)
    return shift_tools.to_action(tool, arguments, 6)


@pytest.mark.parametrize(
    ("tool", "arguments", "expected"),
    [
        ("pd-api", {"path": "/pd/api/v1/stores"}, ("pd-get", {"path": "/stores"})),
        (
            "pd-api",
            {"method": "POST", "path": "/config", "body": {"a": 1}},
            ("pd-send", {"method": "POST", "path": "/config", "body": '{"a": 1}'}),
        ),
        ("store-api", STORE | {"path": "/metrics"}, ("metrics", STORE | {"match": ""})),
        (
            "store-api",
            STORE | {"method": "POST", "path": "/config", "body": '{"a.b": true}'},
            ("set-store-config", STORE | {"setting": "a.b", "value": "true"}),
        ),
        ("host", STORE | {"show": "config"}, ("config-file", STORE)),
        ("service", STORE | {"command": "stop"}, ("stop", STORE)),
        ("add-store", {}, ("add-stores", {"tikv": 7})),
    ],
)
def test_a_call_becomes_one_valid_action(tool, arguments, expected):
    name, given = translate(tool, arguments)
    assert (name, given) == expected
    assert name in shift_tools.ACTIONS
    assert action_named(name).validate_arguments(given).items() >= given.items()


@pytest.mark.parametrize(
    ("tool", "arguments", "problem"),
    [
        ("evict-leaders", STORE, "no tool 'evict-leaders'"),
        ("service", STORE | {"command": "replace"}, "start, stop, restart"),
        ("host", STORE | {"show": ["files"]}, "show cannot be"),
        ("host", {"name": "tikv1"}, "no parameter 'name'"),
        ("ping", {}, "requires the argument 'member'"),
        ("store-api", STORE | {"method": "POST", "path": "/config", "body": "[]"}, "one setting"),
    ],
)
def test_a_bad_call_names_its_problem(tool, arguments, problem):
    with pytest.raises(BadInput, match=problem):
        translate(tool, arguments)


@pytest.mark.parametrize("dialect", DIALECTS)
def test_the_tools_are_few_and_short_in_every_dialect(dialect):
    listed = [DIALECTS[dialect](tool) for tool in shift_tools.TOOLS]
    assert len(listed) == 18
    assert len(str(listed)) < 8000


def test_the_drills_other_actions_are_out_of_reach(tmp_path):
    agent, person = (build_session_terms(generate_shift(1, 1), tmp_path, is_person=one) for one in (False, True))
    assert agent.refusal("evict-leaders", STORE)
    assert not person.refusal("evict-leaders", STORE)
    assert person.refusal("grow-disk", STORE)


def strings_reachable_from(function, seen):
    """Yield the string literals of a function and of the actions' helpers that it uses, without docstrings."""
    if not inspect.isfunction(function) or function in seen or not function.__module__.startswith("drillyard.actions"):
        return
    seen.add(function)
    [definition] = ast.parse(inspect.getsource(function)).body
    for statement in definition.body[bool(ast.get_docstring(definition)) :]:
        for node in ast.walk(statement):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value
            elif isinstance(node, ast.Name):
                yield from strings_reachable_from(function.__globals__.get(node.id), seen)


def foreign_names(message):
    """Return the commands and actions that a message names, but that a shift does not offer."""
    offered = {name for tool in shift_tools.TOOLS for name in (tool.name, *tool.properties)}
    quoted = {name for name in re.findall(r"`([^`]+)`", message) if "." not in name}  # a setting has a dot
    unquoted = {name for name in actions() if "-" in name and name in message}
    return (quoted | unquoted) - offered


@pytest.mark.parametrize("name", shift_tools.ACTIONS)
def test_the_messages_of_a_shifts_actions_name_only_its_tools(name):
    functions = action_named(name).run, action_named(name).cost
    messages = [text for one in functions for text in strings_reachable_from(one, set()) if " " in text]
    assert [text for text in map(shift_tools.name_tools_in, messages) if foreign_names(text)] == []
    if name == "delete-files":
        assert "use `host` with show=files to list the paths" in map(shift_tools.name_tools_in, messages)


def test_the_errors_of_invalid_calls_name_only_a_shifts_tools(tmp_path):
    bad_values = ["", [], "x" * 2000, '{"a.b": null}', '{"a.b": []}']

    async def errors():
        terms = build_session_terms(generate_shift(1, 1), tmp_path)
        cluster = troubled()
        cluster.states = dict.fromkeys(cluster.states, "stopped")
        tools = SessionTools(OperatorSession(ActionExecutor(cluster, Policy.LOOK), {}, terms=terms))
        for tool in shift_tools.TOOLS:
            choices = {key: one["enum"] for key, one in tool.properties.items() if "enum" in one}
            others = [key for key in tool.properties if key not in choices]
            for chosen, value in itertools.product(itertools.product(*choices.values()), bad_values * bool(others)):
                arguments = dict(zip(choices, chosen, strict=True)) | dict.fromkeys(others, value)
                if tool.name != "metrics" or value == []:  # any text is a valid `match`
                    try:
                        yield (await tools.call(tool.name, arguments)).value["error"]
                    except BadInput as error:
                        yield str(error)

    async def collect():
        return [error async for error in errors()]

    found = asyncio.run(collect())
    assert "a running store's setting cannot be null; give its new value" in found
    assert [error for error in found if foreign_names(error)] == []
