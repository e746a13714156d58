"""For the tests of every folder.

Hypothesis judges no example by the time it takes, because a machine that stands still for a moment is no finding, and
draws the same examples in every run, so that a run that fails fails again. Test processes that run side by side look
for free ports in different places, and none of them where a cluster of plain `docker compose` has its own: what a test
takes down must find its ports still free when it comes up again.
"""

from __future__ import annotations

import os
import re

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadScopeScheduling

pytest_plugins = ["tests.support.fixtures", "tests.support.lane_option"]

settings.register_profile("drillyard", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("drillyard")

if worker := re.fullmatch(r"gw([0-9]+)", os.environ.get("PYTEST_XDIST_WORKER", "")):
    os.environ["DRILLYARD_PORT_OFFSET"] = str((int(worker[1]) % 10 + 1) * 1000)


class Queue(LoadScopeScheduling):
    """One queue for all workers. A file stays with one worker, because its tests may share a cluster or names in
    Docker. Those of `APART` share nothing."""

    APART = re.compile(r"tests/(unit|cluster/(campaigns|compat|docs|drills|health|virtual))/")
    SAME_NAMES = re.compile(r"tests/real/test_compose_(examples|life)\.py")

    def _split_scope(self, nodeid: str) -> str:
        if self.SAME_NAMES.match(nodeid):
            return "the deployment named default"
        return nodeid if self.APART.match(nodeid) else nodeid.partition("::")[0]


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return Queue(config, log)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Files whose tests are allowed the most time begin first, so that no worker is left alone with one at the end."""
    allowed: dict[object, float] = {}
    for item in items if worker else ():
        limit = item.get_closest_marker("timeout")
        allowed[item.path] = max(allowed.get(item.path, 0), limit.args[0] if limit else 0)
    items.sort(key=lambda item: -allowed.get(item.path, 0))
