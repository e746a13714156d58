"""Address maps, and telling unreachable members from dead ones."""

import pytest

from drillyard.model.observation import ObservedStore
from drillyard.runtimes.attached import plans
from drillyard.runtimes.attached.addresses import MappedRoute, is_valid_mapping
from drillyard.runtimes.attached.discovery import MemberListing, build_member
from drillyard.runtimes.attached.reachability import judge_reachability
from drillyard.runtimes.registry import ATTACHED

STORED_PLAN = """{"format": 1,
 "attachment": {"pd": ["pd:1"], "cluster_id": 7, "tls_paths": null, "may_write": false, "may_act": false,
  "address_map": {"kv": "[::1]", "kv:2": "near:9"}},
 "members": [{"name": "pd0", "role": "pd", "kind": "real", "addresses": {"client": "pd:1"}},
  {"name": "tikv-1", "role": "tikv", "kind": "real", "addresses": {"client": "kv:2", "status": "kv:3"}}],
 "first_failures": {"tikv-1": {"last_heartbeat": 100.0, "started_at": 5}}}"""


@pytest.fixture
def plan(tmp_path):
    (tmp_path / ATTACHED.plan_file).write_text(STORED_PLAN)
    return plans.load(tmp_path)


def test_an_address_takes_precedence_over_its_host(plan):
    resolve = MappedRoute(plan.attachment.address_map).resolve_address
    assert [resolve(one) for one in ("kv:2", "kv:3", "pd:1")] == ["near:9", "[::1]:3", "pd:1"]


@pytest.mark.parametrize("pair", [("a", ""), ("a:1", "b"), ("a", "b:1"), ("a:1", "b:70000"), ("http://a:1", "b:1")])
def test_invalid_mappings(pair):
    assert not is_valid_mapping(*pair)


@pytest.mark.parametrize(
    ("state", "heartbeat", "started_at", "health", "is_tunnelled", "expected"),
    [
        ("Up", 100, 5, {}, False, set()),  # it may have just died
        ("Up", 110, 5, {}, False, {"tikv-1"}),
        ("Up", 110, 105, {}, False, set()),  # it may be in a crash loop
        ("Disconnected", 110, 5, {"pd0": True}, False, {"pd0"}),
        ("Up", 100, 5, {}, True, {"pd0", "tikv-1"}),
        ("Down", 100, 5, {"pd0": False}, True, set()),
    ],
)
def test_only_members_that_are_alive_are_unreachable(
    plan, state, heartbeat, started_at, health, is_tunnelled, expected
):
    store = ObservedStore(1, "kv:2", state, heartbeat, 0, 0)
    listed = MemberListing(plan.members, {"tikv-1": store}, {"tikv-1": started_at})
    found = judge_reachability(listed, ("pd0", "tikv-1"), health, plan.first_failures, is_tunnelled=is_tunnelled)
    assert found.unreachable == expected


def test_a_member_remembers_when_it_last_recovered(plan):
    member, seen = None, []
    for now, why in enumerate(("", "refused", "refused", "", "", "refused", ""), 100):
        member = build_member(plan.members[1], None, why, now, (), member)
        seen.append((member.ended_at, member.recovered_at))
    assert seen == [(0, 0), (101, 0), (101, 0), (0, 103), (0, 103), (105, 103), (0, 106)]
