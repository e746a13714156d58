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

settings.register_profile("drillyard", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("drillyard")

if worker := re.fullmatch(r"gw([0-9]+)", os.environ.get("PYTEST_XDIST_WORKER", "")):
    os.environ["DRILLYARD_PORT_OFFSET"] = str((int(worker[1]) % 10 + 1) * 1000)


# The tests of a file with containers share names in Docker. These files share the name "default", too.
_IN_CONTAINERS = re.compile(r"test_(compose_\w+|\w+_links)\.py")
_GROUPS = {"test_compose_examples": "test_compose_life"}


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """One queue for all workers (`--dist loadgroup`). Tests that share a cluster or names stay with one worker. Files
    whose tests are allowed the most time begin first, so that no worker is left alone with one at the end."""
    if not worker:
        return
    allowed: dict[object, float] = {}
    for item in items:
        limit = item.get_closest_marker("timeout")
        allowed[item.path] = max(allowed.get(item.path, 0), limit.args[0] if limit else 0)
        if _shares_a_fixture(item) or (item.path.parent.name == "real" and _IN_CONTAINERS.fullmatch(item.path.name)):
            item.add_marker(pytest.mark.xdist_group(_GROUPS.get(item.path.stem, item.path.stem)))
    items.sort(key=lambda item: -allowed[item.path])


def _shares_a_fixture(item: pytest.Item) -> bool:
    definitions = item._fixtureinfo.name2fixturedefs.values()
    return any(one[-1].scope in ("class", "module") for one in definitions)
