"""The pytest plugin: its fixtures, options and hooks.

    def test_something(tikv_cluster):
        client = connect(tikv_cluster.pd_endpoints)
        tikv_cluster.kill(tikv_cluster.leader_of(b"key"))

Once Drillyard is installed, every pytest run in that environment loads this module. It therefore imports almost
nothing until a fixture is used, and declares its hooks in a way that pluggy 1.0 supports.

Command-line options override the configuration file, and a user's `tikv_cluster_options` fixture overrides both.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import pytest

from drillyard.inputs.cluster_options import WANTED

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from drillyard.api import SyncCluster
    from drillyard.integrations.pytest_clusters import FixtureClusters

KEEP_HELP = "Keep the clusters running, with their data, after the tests have finished."

CLUSTERS = pytest.StashKey["FixtureClusters"]()
NOTES = pytest.StashKey[list[str]]()


def _ini_name(name: str) -> str:
    return f"drillyard_{name.removesuffix('_s')}"


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("drillyard", "TiKV clusters for tests (drillyard)")
    for option in WANTED:
        flag = f"--{_ini_name(option.name).replace('_', '-')}"
        if option.metavar is None:
            group.addoption(flag, dest=_ini_name(option.name), action="store_true", default=None, help=option.about)
            parser.addini(_ini_name(option.name), option.about, type="bool", default=False)
            continue
        type_ = str if option.is_duration else option.type
        group.addoption(
            flag, dest=_ini_name(option.name), type=type_, default=None, metavar=option.metavar, help=option.about
        )
        parser.addini(_ini_name(option.name), option.about, default="")
    group.addoption("--drillyard-keep", dest="drillyard_keep", action="store_true", default=None, help=KEEP_HELP)
    parser.addini("drillyard_keep", KEEP_HELP, type="bool", default=False)


def pytest_configure(config: pytest.Config) -> None:
    config.stash[NOTES] = []
    _read_options(config)  # report invalid values before any test runs


def _read_options(config: pytest.Config) -> dict[str, Any]:
    """Return the cluster options that the user has set, keyed by `ClusterOptions` field."""
    found: dict[str, Any] = {}
    for option in WANTED:
        name = option.name
        asked = config.getoption(_ini_name(name))
        text = config.getini(_ini_name(name))
        if option.is_duration and (asked is not None or text):
            asked = _parse_timeout(text if asked is None else asked, _ini_name(name))
        elif asked is None and text:
            try:
                asked = option.type(text)
            except ValueError:
                raise pytest.UsageError(f"{_ini_name(name)} = {text!r}: give a whole number") from None
            if option.is_file and config.inipath is not None and (name == "topology" or os.sep in text):
                asked = str(config.inipath.parent / text)
        if asked is not None:
            found[name] = asked
    return found


def _parse_timeout(text: str, name: str) -> float:
    from drillyard.inputs.limits import BadInput
    from drillyard.inputs.quantities import parse_timeout

    try:
        return parse_timeout(text, name)
    except BadInput as error:
        raise pytest.UsageError(str(error)) from None


@pytest.fixture(scope="session")
def tikv_cluster_options(pytestconfig: pytest.Config) -> dict[str, Any]:
    """Options for the test clusters, as a dict of `drillyard.ClusterOptions` fields. Override it to change them."""
    return _read_options(pytestconfig)


@pytest.fixture(scope="session")
def _drillyard_clusters(pytestconfig: pytest.Config) -> Iterator[FixtureClusters]:
    from drillyard.integrations.pytest_clusters import FixtureClusters

    keep = pytestconfig.getoption("drillyard_keep")
    is_kept = pytestconfig.getini("drillyard_keep") if keep is None else keep
    worker = getattr(pytestconfig, "workerinput", {}).get("workerid", "")
    clusters = pytestconfig.stash[CLUSTERS] = FixtureClusters(is_kept, worker, pytestconfig.stash[NOTES].append)
    yield clusters
    clusters.close()


@pytest.fixture
def tikv_cluster(
    request: pytest.FixtureRequest, _drillyard_clusters: FixtureClusters, tikv_cluster_options: dict[str, Any]
) -> SyncCluster:
    """A healthy, empty cluster. It is started once per session (or xdist worker) and reset before each test."""
    return _drillyard_clusters.get_shared_cluster(request.node.nodeid, tikv_cluster_options)


@pytest.fixture
def fresh_tikv_cluster(
    request: pytest.FixtureRequest, _drillyard_clusters: FixtureClusters, tikv_cluster_options: dict[str, Any]
) -> Iterator[SyncCluster]:
    """A new cluster for this test only. It is removed with its data afterwards."""
    with _drillyard_clusters.start_fresh_cluster(request.node.nodeid, tikv_cluster_options) as cluster:
        yield cluster


@pytest.fixture
def tikv_client(tikv_cluster: SyncCluster) -> Iterator[Any]:
    """A `tikv.RawClient`, from the package tikv-python, connected to `tikv_cluster`."""
    try:
        import tikv
    except ImportError:
        pytest.fail("the fixture tikv_client needs a package: pip install tikv-python", pytrace=False)
    with tikv.RawClient(list(tikv_cluster.pd_endpoints)) as client:
        yield client


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    outcome = yield
    clusters = item.config.stash.get(CLUSTERS, None)
    if clusters is not None and outcome.excinfo is None and (report := outcome.get_result()).failed:
        for failure in clusters.failure_reports(item.nodeid, "test-failed"):
            report.sections.extend(failure.sections)
            if failure.evidence:
                evidence = ("drillyard_evidence", failure.evidence)
                item.user_properties.append(evidence)
                report.user_properties.append(evidence)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, None]:
    """Save evidence before the clusters are torn down if the session is interrupted during a test."""
    outcome = yield
    if (clusters := item.config.stash.get(CLUSTERS, None)) is None:
        return
    if outcome.excinfo is not None and issubclass(outcome.excinfo[0], (KeyboardInterrupt, pytest.exit.Exception)):
        clusters.failure_reports(item.nodeid, "interrupted")
    clusters.end_test()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    output: dict[str, Any] | None = getattr(session.config, "workeroutput", None)
    if output is not None:
        output["drillyard_notes"] = session.config.stash[NOTES]


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Add the notes of a finished xdist worker to the terminal summary."""
    node.config.stash[NOTES].extend(getattr(node, "workeroutput", {}).get("drillyard_notes", ()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if config.stash[NOTES]:
        terminalreporter.section("drillyard")
        for note in config.stash[NOTES]:
            terminalreporter.write_line(note)


def pytest_unconfigure(config: pytest.Config) -> None:
    clusters = config.stash.get(CLUSTERS, None)
    if clusters is not None:
        clusters.close()
