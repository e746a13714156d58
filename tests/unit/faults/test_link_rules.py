"""Tests for translating network faults into per-member link rules."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from drillyard.faults.fault import Fault
from drillyard.faults.links import combine_link_conditions
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role
from drillyard.runtimes.local import controls, links

PIDS = {"pd0": 10, "tikv0": 20, "tikv1": 21, "tikv2": None}
NOTHING = {"delay_ms": 0.0, "jitter_ms": 0.0, "loss": 0.0, "is_cut": False}
CUT = NOTHING | {"is_cut": True}


def rules_of(faults: list[Fault], pids: dict[str, int | None]) -> dict[str, links.Rules]:
    conditions = combine_link_conditions(faults, pids)
    return {name: rules for name in pids if (rules := links.build_rules(name, conditions, pids))}


def cut(target: str, peer: str, direction: str = "both") -> Fault:
    return Fault("cut", target, {"peer": peer, "direction": direction})


def slow(target: str, peer: str, direction: str = "both", ms: float = 100.0) -> Fault:
    return Fault("latency", target, {"peer": peer, "direction": direction, "delay_ms": ms, "jitter_ms": 0.0})


def test_one_way_cut_creates_rule_at_each_end() -> None:
    assert rules_of([cut("tikv0", "tikv1", "to")], PIDS) == {
        "tikv0": [{"pids": [21], "incoming": CUT, "outgoing": None}],
        "tikv1": [{"pids": [20], "incoming": None, "outgoing": CUT}],
    }


def test_clients_rule_matches_all_non_members() -> None:
    assert rules_of([cut("tikv0", "clients")], PIDS) == {
        "tikv0": [{"pids": [10, 20, 21], "is_inverted": True, "incoming": CUT, "outgoing": CUT}]
    }


def test_delay_is_split_between_directions() -> None:
    both, one = (NOTHING | {"delay_ms": ms} for ms in (50.0, 100.0))
    assert rules_of([slow("pd0", "tikv0")], PIDS)["pd0"] == [{"pids": [20], "incoming": both, "outgoing": both}]
    assert rules_of([slow("pd0", "tikv0", "from")], PIDS)["pd0"] == [{"pids": [20], "incoming": None, "outgoing": one}]


def test_faults_on_one_link_add_up_and_a_member_that_is_down_has_no_rule() -> None:
    rules = rules_of([slow("tikv0", "all"), slow("pd0", "tikv0", "to"), cut("tikv1", "tikv0")], PIDS)
    assert rules["pd0"] == [
        {
            "pids": [20],
            "incoming": NOTHING | {"delay_ms": 150.0},
            "outgoing": NOTHING | {"delay_ms": 50.0},
        }
    ]
    assert [rule["pids"] for rule in rules["tikv0"]] == [[10], [21], [10, 20, 21]]
    assert rules["tikv0"][1]["incoming"] == CUT
    assert "tikv2" in rules  # these rules are sent only once tikv2 is running


def test_packet_losses_combine_as_independent_probabilities() -> None:
    half = Fault("packet-loss", "tikv0", {"peer": "pd0", "direction": "to", "percent": 50.0})
    conditions = combine_link_conditions([half, half, slow("tikv0", "pd0", "to")], PIDS)
    assert {way: (one.loss, one.delay_ms) for way, one in conditions.items()} == {("pd0", "tikv0"): (0.75, 100.0)}


def test_members_with_same_start_time_are_tracked_separately(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without /proc, processes that started in the same second have the same identity."""
    paused, other = (DeployedMember(f"pd{pid}", Role.PD, pid=pid, identity="12:00:00") for pid in (1, 2))
    monkeypatch.setattr(controls, "CLOCK", SimpleNamespace(monotonic=iter((0.0, 60.0)).__next__))
    silences = controls.UnresponsiveMembers()
    assert not silences.has_expired(paused)
    silences.mark_responsive(other)
    assert silences.has_expired(paused)
