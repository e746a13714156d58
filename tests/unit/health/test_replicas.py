"""Tests how replica problems that PD cannot see affect health checks, failure tolerance and incidents."""

from dataclasses import replace
from itertools import permutations

import pytest

from drillyard.health.checks import HealthCheck, evaluate_health
from drillyard.health.incidents import find_symptoms
from drillyard.health.survivability import compute_survivability
from drillyard.model.observation import (
    ObservedDataPath,
    ObservedDiskSpace,
    ObservedLinks,
    ObservedPeer,
    ObservedProgress,
    ObservedRegion,
    ObservedRegions,
    ObservedStores,
    PeerRole,
    Probe,
    ProbeFailure,
)
from tests.support.readiness_scenes import NOW, healthy_observation, stores_seen, with_reading, with_response

REGION = ObservedRegion(2, tuple(ObservedPeer(10 + at, at, PeerRole.VOTER) for at in (1, 2, 3)), 1)
FULL = ObservedDiskSpace(40 << 20, 64 << 20)
SILENT = ProbeFailure("timed-out", "no answer")
CURRENT = with_reading("tikv0", Probe.PROGRESS, ObservedProgress(2, ("tikv1", "tikv2")))
WRITTEN = with_reading("tikv0", Probe.LEADER_WRITE, ObservedDataPath(2, "tikv0"))
REPLICATED, DATA_PATH = HealthCheck.REPLICATED, HealthCheck.DATA_PATH


def cut(member, *others):
    return with_reading(member, Probe.LINKS, ObservedLinks(others))


def scene(*changes):
    seen = with_reading("pd0", Probe.REGIONS, ObservedRegions((REGION,)))(healthy_observation())
    for change in changes:
        seen = change(seen)
    return seen


CASES = {  # (changes, first failing check, PD failures tolerated, TiKV failures tolerated, critical members)
    "all is well": ((CURRENT, WRITTEN, cut("tikv1")), None, 1, 1, ""),
    "a store is isolated": ((cut("tikv1", "tikv0", "tikv2"),), REPLICATED, 1, 0, "tikv0 tikv2"),
    "followers are cut": ((CURRENT, WRITTEN, cut("tikv1", "tikv2")), REPLICATED, 1, 0, "tikv0"),
    "a replicated write shows that the link works": ((CURRENT, WRITTEN, cut("tikv1", "tikv0")), None, 1, 1, ""),
    "old progress does not show that the link works": ((CURRENT, cut("tikv1", "tikv0")), REPLICATED, 1, 0, "tikv2"),
    "PD followers are cut": ((cut("pd1", "pd2"),), REPLICATED, 0, 1, "pd0"),
    "a store is cut from a PD": ((cut("tikv1", "pd2"),), REPLICATED, None, None, ""),
    "a link is slow": ((with_reading("tikv1", Probe.LINKS, ObservedLinks(slow=("tikv2",))),), None, 1, None, ""),
    "links are not known": ((with_reading("tikv1", Probe.LINKS, SILENT),), REPLICATED, 1, None, ""),
    "a PD's links are not known": ((with_reading("pd1", Probe.LINKS, SILENT),), REPLICATED, None, 1, ""),
    "a replica is behind": (
        (with_reading("tikv0", Probe.PROGRESS, ObservedProgress(2, ("tikv1",), ("tikv2",))),),
        REPLICATED,
        1,
        0,
        "tikv0 tikv1",
    ),
    "progress is not known": ((with_reading("tikv0", Probe.PROGRESS, SILENT),), REPLICATED, 1, None, ""),
    "a follower is full": ((with_reading("tikv1", Probe.SPACE, FULL),), None, 1, 0, "tikv0 tikv2"),
    "a leader is full": ((WRITTEN, with_reading("tikv0", Probe.SPACE, FULL)), DATA_PATH, 1, 0, "tikv1 tikv2"),
    "both followers are full": (
        (WRITTEN, with_reading("tikv1", Probe.SPACE, FULL), with_reading("tikv2", Probe.SPACE, FULL)),
        DATA_PATH,
        1,
        0,
        "",
    ),
    "a write is not answered": ((with_reading("tikv1", Probe.LEADER_WRITE, SILENT),), DATA_PATH, 1, None, ""),
    "a write is refused": (
        (with_reading("tikv1", Probe.LEADER_WRITE, ObservedDataPath(3, "tikv1", "write", "busy")),),
        DATA_PATH,
        1,
        None,
        "",
    ),
}


@pytest.mark.parametrize(("changes", "gate", "pd", "tikv", "critical"), CASES.values(), ids=CASES)
def test_checks_tolerance_and_incidents(changes, gate, pd, tikv, critical):
    seen = scene(*changes)
    closed, found = evaluate_health(seen).first_closed, compute_survivability(seen)
    assert (closed and closed.gate) == gate
    assert (found.pd.may_fail, found.tikv.may_fail) == (pd, tikv)
    assert [loss.member for loss in (*found.pd.critical, *found.tikv.critical)] == critical.split()
    assert all(margin.unknown for margin in (found.pd, found.tikv) if margin.may_fail is None)
    assert ("writes-fail" in [finding.key for finding in find_symptoms(seen)]) == (gate is DATA_PATH)


def test_partitioned_stores_have_no_quorum():
    found = compute_survivability(scene(cut("tikv0", "tikv1", "tikv2"), cut("tikv1", "tikv2")))
    assert found.tikv.lost.regions == (2,)


def test_replaced_store_is_ignored_in_any_list_order():
    first, second, old = stores_seen().stores
    listed = first, second, replace(old, state="Offline", last_heartbeat=NOW), replace(old, store_id=9, region_count=0)
    for stores in permutations(listed):
        seen = scene(with_response(Probe.STORES, ObservedStores(stores)))
        closed = evaluate_health(seen).first_closed
        assert (closed.gate, closed.members) == (REPLICATED, ("tikv2",))
        assert [loss.member for loss in compute_survivability(seen).tikv.critical] == ["tikv0", "tikv1"]


@pytest.mark.parametrize(("full", "is_ready"), [(("tikv1",), True), (("tikv1", "tikv2"), False)])
def test_full_followers_may_share_a_region_that_was_not_read(full, is_ready):
    elsewhere = ObservedRegion(2, tuple(ObservedPeer(10 + at, at, PeerRole.VOTER) for at in (1, 4, 5)), 1)
    unread = with_response(Probe.REGIONS, ObservedRegions((elsewhere,), is_complete=False))
    assert (
        evaluate_health(scene(unread, *(with_reading(name, Probe.SPACE, FULL) for name in full))).is_ready == is_ready
    )
