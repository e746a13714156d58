"""The table of state keys, and the methods of its entries."""

from fnmatch import fnmatchcase

import pytest

from drillyard.model.state import keys
from drillyard.model.state.entry import KeyKind, StatePart, When
from drillyard.model.state.lookup import ENTRIES, find_entry, is_setting


@pytest.mark.parametrize("entry", ENTRIES, ids=lambda entry: entry.pattern)
def test_an_entry_is_consistent_with_the_others(entry):
    assert find_entry(entry.pattern)[0] is entry, "an earlier entry hides this one"
    assert is_setting(entry.pattern) == (entry.kind is KeyKind.SETTING), "settings and facts cannot share a prefix"
    assert (entry.part is StatePart.TAPE) == (entry.when is When.FROM_TAPE)


def test_a_key_is_built_and_parsed():
    assert keys.LEADER_WEIGHT.of("tikv1") == "store.tikv1.leader-weight"
    assert keys.LEADER_WEIGHT.match("store.tikv1.leader-weight") == "tikv1"
    assert keys.LEADER_WEIGHT.match("store.tikv1.region-weight") is None
    assert keys.LEADER_WEIGHT.glob == "store.*.leader-weight"
    assert keys.CONFIG_FILE.match(keys.CONFIG_FILE.of("tikv1", "log.level")) == ("tikv1", "log.level")


def test_values_are_selected_by_name():
    state = {"store.tikv0.state": "Up", "store.tikv0.id": "1", "member.pd0": "running", "store.tikv1.state": "Offline"}
    assert keys.STORE_STATE.by_name(state) == {"tikv0": "Up", "tikv1": "Offline"}


@pytest.mark.parametrize(("group", "rule"), [(".a", "b"), ("a", ""), ("a", "b\nc")])
def test_an_odd_name_does_not_hide_a_key(group, rule):
    assert keys.RULE.matches(keys.RULE.of(group, rule))


def test_the_shared_globs_and_groups_cover_their_entries():
    for glob in (value for name, value in vars(keys).items() if name.startswith("ANY_")):
        assert sum(fnmatchcase(entry.pattern, glob) for entry in ENTRIES) > 1, glob
    assert set(keys.STORE_KEYS) == {entry for entry in ENTRIES if entry.prefix == keys.STORE_ID.prefix}
