import pytest

from drillyard.actions.table import action_named
from drillyard.drills.rulesets.shift import tools as shift_tools
from drillyard.drills.rulesets.shift.generator import generate_shift
from drillyard.drills.trial.options import build_session_terms
from drillyard.inputs.limits import BadInput
from drillyard.operators.tool_dialects import DIALECTS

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
    assert len(listed) == 16
    assert len(str(listed)) < 8000


def test_the_drills_other_actions_and_the_nominal_size_are_out_of_reach(tmp_path):
    agent, person = (build_session_terms(generate_shift(1, 1), tmp_path, is_person=one) for one in (False, True))
    assert agent.refusal("evict-leaders", STORE)
    assert not person.refusal("evict-leaders", STORE)
    assert person.refusal("grow-disk", STORE)
    assert agent.refusal("edit-config", STORE | {"setting": "emulator.nominal-region-size"})
