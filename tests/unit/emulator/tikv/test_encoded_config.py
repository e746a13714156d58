"""Test that a store's cached `/config` response follows online changes."""

import json

import pytest

from drillyard.emulator.tikv.configuration import build_config
from drillyard.emulator.tikv.online_config import OnlineConfig


def responses(online):
    return [json.loads(online.encoded_document(is_full=is_full)) for is_full in (False, True)]


@pytest.mark.parametrize(("table", "key"), [("raftstore", "raft-log-gc-threshold"), ("gc", "batch-keys")])
def test_the_response_shows_each_change(table, key):
    online = OnlineConfig(build_config([]), lambda changed: None)
    for value in (77, 78):
        online.change({f"{table}.{key}": str(value)})
        assert [response[table][key] for response in responses(online)] == [value] * 2


def test_the_default_and_full_responses_are_cached_separately():
    online = OnlineConfig(build_config([]), lambda changed: None)
    default, full = responses(online)
    assert default == online.document(is_full=False)
    assert full == online.document(is_full=True) != default
