"""Configuration shared by all tests.

Hypothesis has no deadline, because a stalled machine is not a bug, and it generates the same examples in every run so
that failures are reproducible. Each xdist worker uses its own port range, away from the default `docker compose`
ports, so a restarted cluster finds its ports still free.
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
    """An xdist scheduler that runs all tests of a file on the same worker.

    Tests in one file may share a cluster or Docker object names. Tests that match `APART` share nothing and are
    scheduled individually.
    """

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
    """Run the files with the longest timeouts first, so that one slow file does not finish long after the rest."""
    allowed: dict[object, float] = {}
    for item in items if worker else ():
        limit = item.get_closest_marker("timeout")
        allowed[item.path] = max(allowed.get(item.path, 0), limit.args[0] if limit else 0)
    items.sort(key=lambda item: -allowed.get(item.path, 0))
