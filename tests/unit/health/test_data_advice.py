"""Tests that a cause's data-loss note and suggested fix match the cluster's configuration."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest
from test_causes import Case, end, gone
from test_real_logs import DAMAGE, LOGS

from drillyard.health.causes.search import find_root_cause
from drillyard.model.member import Ability
from drillyard.model.observation import ObservedCount, ObservedPeer, ObservedRegion, ObservedRegions, PeerRole, Probe
from tests.support.readiness_scenes import with_reading, with_response

ONE_REPLICA = with_response(Probe.MAX_REPLICAS, ObservedCount(1))
(DUPLICATE,) = (text for text in LOGS["started again without its data"] if "duplicated" in text)


def cause_for(name, text, *changes, alone=False, kind="real"):
    ended = end(name, *([f'[FATAL] ["{text}"]'] if text else []), code=1)
    ended = replace(ended, member=replace(ended.member, kind=kind, abilities=frozenset(Ability)))
    facts = Case("", (), (gone(name, signal=None, code=1), *changes), ends=(ended,)).facts()
    if alone:
        started = facts.observation.started
        members = tuple(one for one in started.members if one.name == name or one.role is not ended.member.role)
        facts = replace(facts, observation=replace(facts.observation, started=replace(started, members=members)))
    return find_root_cause(facts)


def test_a_rejected_store_is_not_replaced_because_its_data_may_be_intact():
    words = DUPLICATE.partition('["')[2]
    assert re.findall("`(.*?)`", cause_for("tikv1", words).fix) == ["drillyard act host member=tikv1"]
    moved = cause_for("tikv1", words.replace("id:40", "id:3"))
    assert moved.name == "duplicate-store-address"
    assert moved.text == "tikv1 was started with the data of store 3, which belongs to tikv2"
    assert "replace" not in moved.fix


@pytest.mark.parametrize(
    ("name", "changes", "alone"), [("tikv1", (ONE_REPLICA,), False), ("tikv1", (), True), ("pd1", (), True)]
)
def test_advice_accounts_for_sole_copy_of_data(name, changes, alone):
    assert "other replicas" in cause_for(name, DAMAGE).data
    damaged = cause_for(name, DAMAGE, *changes, alone=alone)
    assert (damaged.name, damaged.data) == ("data-corrupted", "no other member has a copy of its data")
    assert not re.search("replace|delete-data", damaged.fix)
    full = cause_for(name, "no space left on device", *changes, alone=alone)
    assert full.data == "no data is lost"


def test_replace_needs_a_known_quorum_of_other_copies():
    region = ObservedRegion(2, tuple(ObservedPeer(10 + at, at, PeerRole.VOTER) for at in (1, 2, 3)), 1)
    listed = with_reading("pd0", Probe.REGIONS, ObservedRegions((region,)))
    assert cause_for("tikv1", DAMAGE, listed).fix == "`drillyard replace tikv1 --name x`"
    assert "replace" not in cause_for("tikv1", DAMAGE).fix
    no_quorum = cause_for("tikv1", DAMAGE, listed, gone("tikv2"))
    assert no_quorum.fix == "restore the quorum before you change tikv1: `drillyard start tikv2 --name x`"


def test_only_the_owner_brings_back_a_removed_pd():
    assert cause_for("pd1", "the member has been permanently removed from the cluster").fix.startswith("ask ")


@pytest.mark.parametrize(("kind", "is_told"), [("real", True), ("emulated", False)])
def test_silent_exit_of_real_store_suggests_restart(kind, is_told):
    cause = cause_for("tikv1", "", kind=kind)
    assert (cause.name, "starting it again may reveal the error" in cause.text) == ("unknown", is_told)
