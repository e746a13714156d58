"""The pytest option `--lane NAME`, which selects the tests of one lane of tests/lanes.toml."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from tools.lanes.table import LONG, Lane, covers, lane_of, read_lanes

LANES = pytest.StashKey[Mapping[str, Lane]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--lane", help="run only the tests of this lane of tests/lanes.toml")


def pytest_configure(config: pytest.Config) -> None:
    if name := config.getoption("lane"):
        config.stash[LANES] = lanes = read_lanes(config.rootpath / "tests" / "lanes.toml")
        if name not in lanes:
            raise pytest.UsageError(f"there is no lane {name!r}; choose from {', '.join(lanes)}")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files of other lanes, because importing all tests takes longer than some lanes do."""
    name, tests = config.getoption("lane"), config.rootpath / "tests"
    if name in (None, LONG) or not collection_path.is_relative_to(tests) or collection_path == tests:
        return None
    path = collection_path.relative_to(tests).as_posix()
    is_needed = any(covers(entry, path) or covers(path, entry) for entry in config.stash[LANES][name].tests)
    return None if is_needed else True


@pytest.hookimpl(tryfirst=True)  # before -m and -k remove tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not (name := config.getoption("lane")):
        return
    lanes = config.stash[LANES]
    ids = {item: item.nodeid.removeprefix("tests/") for item in items}
    _check_single_tests(lanes[name], list(ids.values()), config)
    chosen = {item: (LONG if item.get_closest_marker(LONG) else lane_of(ids[item], lanes)) == name for item in items}
    config.hook.pytest_deselected(items=[item for item in items if not chosen[item]])
    items[:] = [item for item in items if chosen[item]]


def _check_single_tests(lane: Lane, ids: list[str], config: pytest.Config) -> None:
    """Fail if the lane lists a test that does not exist, so that a renamed test cannot silently drop out."""
    if any("::" in argument for argument in config.args):
        return
    files = {one.partition("::")[0] for one in ids}
    for entry in lane.tests:
        if "::" in entry and entry.partition("::")[0] in files and not any(covers(entry, one) for one in ids):
            raise pytest.UsageError(f"tests/lanes.toml lists {entry}, but there is no such test")
