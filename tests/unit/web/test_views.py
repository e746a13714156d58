"""Tests of the data behind the dashboard's views."""

import asyncio

import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.table import actions
from drillyard.health.causes.catalogue import CAUSES
from drillyard.web.cause_groups import CAUSE_GROUPS
from drillyard.web.document import read_script
from drillyard.web.views import ViewReader
from drillyard.web.views.metrics import parse_metric, to_points
from drillyard.web.views.settings import group_by_value
from tests.support.fake_cluster import troubled


def test_each_cause_is_in_one_group():
    assert sorted(name for names in CAUSE_GROUPS.values() for name in names) == sorted(CAUSES)


def test_each_change_has_a_button():
    script, places = (
        read_script(),
        [(role, state) for role in ("pd", "tikv") for state in ("running", "exited", "paused")],
    )
    for action in actions().values():
        is_on_member_page = any(action.applies_to_member(*place) for place in places)
        assert not action.changes or is_on_member_page or f"'{action.name}'" in script, action.name


def test_a_view_cannot_change_the_cluster():
    cluster = troubled()
    found = asyncio.run(ViewReader(cluster, ActionExecutor(cluster), lambda: False).read("start", {"member": "tikv1"}))
    assert (found, cluster.asked) == ({"error": "start changes the cluster"}, [])


def test_differences_come_first_but_addresses_are_expected_to_differ():
    rows = group_by_value({"a": {"addr": "x", "same": True, "size": 1}, "b": {"addr": "y", "same": True}})
    assert [(row["name"], row["differs"]) for row in rows] == [("size", True), ("addr", False), ("same", False)]
    assert rows[0]["values"] == [{"value": "1", "members": ["a"]}, {"value": None, "members": ["b"]}]


def test_a_counter_survives_a_restart_and_a_failed_scrape_leaves_a_gap():
    scrapes = [(at, {"": {"get": count, "put": 1}}) for at, count in ((0, 100), (10, 150), (20, 20))]
    assert to_points("counter", [*scrapes, (30, {})], "get") == {"rate": [(10, 5), (20, 2), (30, None)]}


def test_a_histogram_without_new_samples_has_no_mean():
    scrapes = [
        (at, {"_sum": {"": total}, "_count": {"": n}}) for at, total, n in ((0, 1, 10), (10, 11, 30), (20, 11, 30))
    ]
    assert to_points("summary", scrapes, "") == {"value": [(10, 0.5), (20, None)], "rate": [(10, 2), (20, 0)]}


def test_there_is_no_rate_for_a_time_in_which_nothing_was_recorded():
    scrapes = [(at, {"": {"": at}}) for at in (0, 10, 200, 210)]
    assert to_points("counter", scrapes, "") == {"rate": [(10, 1), (200, None), (210, 1)]}


def test_p99_covers_the_new_samples_of_the_chosen_series():
    def scrape(*counts):
        buckets = zip(("0.1", "1", "+Inf"), counts, strict=False)
        lines = [f'm_bucket{{type="{kind}",le="{le}"}} {n}' for le, n in buckets for kind in ("get", "get_batch")]
        page = "\n".join(("# TYPE m histogram", *lines, 'm_bucket{type="put",le="+Inf"} 1e6'))
        return parse_metric(page if counts else "", "m", 'type="get')[1]

    counts = (900, 900, 900), (998, 1000, 1000), (998, 1000, 1000), (0, 0, 5), (), (9, 9, 9)
    points = to_points("histogram", [(10 * at, scrape(*one)) for at, one in enumerate(counts)], "")["p99"]
    # Halfway through the second bucket; no samples; a restart, and above every bound; around a failed scrape.
    assert points == [(10, pytest.approx(0.55)), (20, None), (30, 1.0), (40, None), (50, None)]
