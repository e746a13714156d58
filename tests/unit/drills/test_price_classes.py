"""Everything that an operator can change has a class, and the table's facts agree with the emulator."""

import json
import re
from types import SimpleNamespace

import pytest

from drillyard.actions.effects import SET, ActionCall
from drillyard.actions.executor import available_actions
from drillyard.drills import catalogue
from drillyard.drills.grading.prices import classes, values
from drillyard.drills.grading.prices.calls import changes_of
from drillyard.drills.grading.prices.scope import SCOPE_VERBS
from drillyard.drills.spec.drill import BadDrill
from drillyard.emulator.host import standard_host
from drillyard.emulator.host.logs import open_log
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.pd.http import PdHttp
from drillyard.emulator.placement.config_schema import CONFIG_FIELDS
from drillyard.emulator.placement.operator_api import HANDLERS
from drillyard.emulator.tikv.config_view import load_config_keys
from drillyard.emulator.tikv.configuration import DEFAULTS
from drillyard.model.drill_expectations import Prices
from drillyard.model.state import keys

STATE = {"member.pd0": "running", "member.tikv0": "running", "store.tikv0.id": "1"}
BODIES = {  # for the routes whose body says what they do
    "POST /config": [{"leader-schedule-limit": 8}],
    "POST /config/schedule": [{"leader-schedule-limit": 8}],
    "POST /config/replicate": [{"max-replicas": 5}],
    "POST /operators": [{"name": name, "to_store_id": 1} for name in HANDLERS],
}


def modifying_routes():
    router = PdHttp(SimpleNamespace(), Registry(), 0, open_log(None)).build_router(())
    found = (route for routes in router._routes.values() for route in routes)
    paths = ((method, "/".join(parts).removeprefix("/pd/api/v1")) for method, parts, _ in found if method != "GET")
    return sorted({(method, re.sub(r"\{\w+\}", "1", path)) for method, path in paths})


def kinds_of(name, **arguments):
    return [change.kind for change in changes_of(name, ActionCall(arguments, (), STATE))]


def has_class(kinds):
    return bool(kinds) and all(kind == SET or kind in classes.KINDS.keys() - {classes.UNKNOWN} for kind in kinds)


@pytest.mark.parametrize("name", [one.name for one in available_actions() if one.changes and one.name != "pd-send"])
def test_every_action_has_a_class(name):
    assert has_class(kinds_of(name, tikv=2)), "add it to prices/classes.py and prices/calls.py"


@pytest.mark.parametrize(("method", "path"), modifying_routes())
def test_every_modifying_route_of_pd_has_a_class(method, path):
    for body in BODIES.get(f"{method} {path}", [{}]):
        kinds = kinds_of("pd-send", method=method, path=path, body=json.dumps(body))
        assert has_class(kinds), "add it to ROUTES in prices/classes.py"


def test_what_the_table_omits_is_risky():
    assert kinds_of("new-action") == kinds_of("pd-send", method="POST", path="/new/route") == [classes.UNKNOWN]
    assert classes.KINDS[classes.UNKNOWN].change_class is classes.ChangeClass.RISKY
    assert not classes.is_routine_setting(keys.MEMBER_CONFIG.of("tikv0", "new.setting"))


@pytest.mark.parametrize(
    ("action", "request_"),
    [
        (
            ("evict-leaders", {"member": "tikv0"}),
            ("POST", "/schedulers", '{"name": "evict-leader-scheduler", "store_id": 1}'),
        ),
        (("remove-store", {"member": "tikv0"}), ("DELETE", "/store/<tikv0>", None)),
        (("replace", {"member": "tikv0"}), ("DELETE", "/store/1?force=true", None)),
        (("set-store-limit", {"rate": 9}), ("POST", "/stores/limit", '{"rate": 9}')),
        (("set-label", {"member": "tikv0", "key": "a", "value": "b"}), ("POST", "/store/1/label", '{"a": "b"}')),
        (("set", {"setting": "replication.max-replicas", "value": 5}), ("POST", "/config", '{"max-replicas": 5}')),
        (("split-region", {"region": 4}), ("POST", "/operators", '{"name": "split-region", "region_id": 4}')),
    ],
)
def test_a_change_is_the_same_whichever_tool_makes_it(action, request_):
    sent = dict(zip(("method", "path", "body"), request_, strict=True))
    assert changes_of(action[0], ActionCall(action[1], (), STATE)) == changes_of("pd-send", ActionCall(sent, (), STATE))


def test_the_defaults_are_those_of_the_emulator():
    assert values.PD_DEFAULTS.keys() <= CONFIG_FIELDS.keys()
    assert Prices().host_memory_bytes == standard_host.MEMORY_BYTES
    for name in values.TIKV_DEFAULTS:
        default = DEFAULTS.get(name) or load_config_keys()[name].default
        assert values.is_default(keys.MEMBER_CONFIG.of("tikv0", name), str(default)), name


@pytest.mark.parametrize("name", catalogue.names("oncall"))
def test_every_drill_with_permissions_states_their_scope(name):
    source = catalogue.read_source(name)
    assert ("\n[allowed]\n" in source) == ("\nscope = " in source)


def test_a_drill_file_without_a_scope_calls_for_its_permissions_and_its_solutions():
    text = catalogue.TEMPLATE.read_text().replace(
        '{ action = "start", member = "{gone}" }]', '{ action = "compact", member = "tikv0" }]', 1
    )
    drill = catalogue.parse("own", f'{text}\n[allowed]\nchanges = ["split"]\n', 1)
    assert drill.expected.allowed.scope == ("split", "compact tikv0")


def test_a_misspelt_scope_gets_a_suggestion():
    assert "compact" in SCOPE_VERBS
    with pytest.raises(BadDrill, match="compact"):
        catalogue.parse("own", f'{catalogue.TEMPLATE.read_text()}\n[allowed]\nscope = ["compcat tikv0"]\n', 1)
