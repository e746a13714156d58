"""Tests for discovering the members of an attached cluster from PD's responses."""

import pytest

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed
from drillyard.model.observation import ObservedStore, ProbeFailure
from drillyard.runtimes.attached.discovery import down_reason, parse_listing
from drillyard.runtimes.attached.plans import build_topology

MEMBERS = {
    "members": [{"name": "pd-2001:db8::1-2379", "client_urls": ["https://[2001:db8::1]:2379"]}, {"peer_urls": []}]
}


def listed(*stores):
    entries = [{"store": {"state_name": "Up", **one}, "status": {}} for one in stores]
    return parse_listing(MEMBERS, {"stores": entries})


@pytest.mark.parametrize(
    ("told", "used"),
    [("0.0.0.0:9", "h:9"), ("[::]:9", "h:9"), ("127.0.0.1:9", "h:9"), ("", "h:20180"), ("other:9", "other:9")],
)
def test_wildcard_or_loopback_status_address_uses_store_host(told, used):
    assert listed({"id": 1, "address": "h:1", "status_address": told}).members[1].addresses["status"] == used


def test_listing_has_started_pds_and_newest_store_per_address():
    tiflash = {"id": 9, "address": "f:1", "labels": [{"key": "engine", "value": "tiflash_compute"}]}
    found = listed({"id": 7, "address": "h:1"}, {"id": 1, "address": "h:1", "state_name": "Offline"}, tiflash)
    pd, store = build_topology(found.members).members
    assert (pd.name.startswith("pd-2001-db8--1-2379-"), store.name, found.tiflash[0].name) == (
        True,
        "tikv-7",
        "tiflash-9",
    )


@pytest.mark.parametrize("address", ["h", "h:0", "h:70000", "h/x:1", "h\n:1"])
def test_invalid_address_is_rejected(address):
    with pytest.raises(CallFailed, match="HOST:PORT was expected"):
        listed({"id": 1, "address": address})


@pytest.mark.parametrize(
    ("kind", "state", "is_healthy", "is_down"),
    [
        (None, "Down", None, False),
        (calls.REFUSED, "Up", None, True),
        (calls.TIMED_OUT, "Up", None, False),
        (calls.TIMED_OUT, "Disconnected", None, True),
        (calls.TIMED_OUT, None, None, False),
        (calls.TIMED_OUT, None, False, True),
    ],
)
def test_timeout_alone_does_not_mark_member_down(kind, state, is_healthy, is_down):
    store = state and ObservedStore(1, "h:1", state, 0.0, 0, 0)
    assert bool(down_reason(kind and ProbeFailure(kind, "why"), store, is_healthy)) is is_down


def test_truncated_region_list_keeps_count_and_complete_regions():
    text = '{\n "count": 9,\n "regions": [{"id": 1, "peers": [{"id": 2}]},\n {"id": 3, "peers": [{"id": 4}]}'
    found = [response_parsing.parse_truncated_regions(text[:end]) for end in range(text.index("[") + 1, len(text) + 1)]
    assert {(one["count"], *(region["id"] for region in one["regions"])) for one in found} == {(9,), (9, 1), (9, 1, 3)}
