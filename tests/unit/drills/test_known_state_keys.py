"""Tapes and drills use only the state keys in the table, and a drill file with another key gets a warning."""

import lzma
import warnings

import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading.states import StateHistory
from drillyard.drills.spec.key_spelling import describe_unknown_key
from drillyard.drills.trial.tape_file import parse
from drillyard.model.state.entry import When
from drillyard.model.state.lookup import ENTRIES, find_entry, is_setting
from tools.record_tapes import stored_tapes, tape_path
from tools.shifts.tapes import SUFFIX, TAPES

TEMPLATE = catalogue.TEMPLATE.read_text()


def test_stored_tapes_have_only_known_keys_and_every_derived_one():
    found = set()
    for path in (*map(tape_path, stored_tapes()), TAPES / f"episode-4-obvious-repair{SUFFIX}"):
        found |= StateHistory(parse(lzma.decompress(path.read_bytes()).decode().split("\n"))).last.keys()
    assert [key for key in found if not find_entry(key)] == []
    assert {entry for entry in ENTRIES if entry.when is When.FROM_TAPE} <= {find_entry(key)[0] for key in found}


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("name", [*catalogue.names(), *catalogue.GENERATED_DRILLS])
def test_built_in_drills_use_only_known_keys(name):
    for seed in range(30 if name in catalogue.GENERATED_DRILLS else 1):
        drill = catalogue.load(name, seed)
        assert [key for key in drill.state_keys if not find_entry(key)] == []
        allowed = (one.allowed for one in (drill.expected, *drill.expected.events))
        for glob in (glob for one in allowed for glob in one.may_stay if is_setting(glob)):
            assert find_entry(glob) or glob.endswith("*"), glob


def load_with(old, new):
    """Load an edited template, and return the drill and the warnings."""
    assert old in TEMPLATE
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        return catalogue.parse("mine", TEMPLATE.replace(old, new), 1), caught


def test_a_drill_file_can_use_a_zone():
    drill, caught = load_with("when = {}", 'when = { "zone.tikv1" = "a" }')
    assert "zone.tikv1" in drill.state_keys
    assert caught == []


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("when = {}", 'when = { "store.tikv1.leader-wieght" = 1 }'),
        ("[goal]", '[allowed]\nmay_stay = ["store.tikv1.leader-wieght", "store.tikv1.*"]\n[goal]'),
    ],
)
def test_a_file_with_a_misspelt_key_loads_with_a_warning(old, new):
    _, [warning] = load_with(old, new)
    assert str(warning.message).endswith("did you mean store.tikv1.leader-weight?")
    assert "leader-wieght" in TEMPLATE.replace(old, new).splitlines()[warning.lineno - 1]


@pytest.mark.parametrize(
    ("key", "suggestion"),
    [
        ("store.{slow}.label", "store.{slow}.labels"),
        ("leaders", "leaders.NAME"),
        ("member.", "member.NAME"),
        ("pd-leader.pd0", "pd-leader"),
        ("rule.pd", "rule.pd.ID"),
        ("keyspace.shop.confg.a.b", "keyspace.shop.config.a.b"),
    ],
)
def test_suggestion(key, suggestion):
    assert describe_unknown_key(key).endswith(f"did you mean {suggestion}?")
