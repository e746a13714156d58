"""Starts, resets and removes the clusters behind the pytest fixtures.

The shared cluster is reset before each test. It is replaced if the reset fails, the options change, or a test has
scaled it. All clusters stop when this process exits, even if it is killed.

Users never see a traceback from this module. If a cluster cannot be provided, the test fails with a plain message.
Other problems are noted in the terminal summary.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, fields
from typing import Any

import pytest

from drillyard.api import ClusterOptions, NotReady, SyncCluster, cluster_sync
from drillyard.api.blocking import down_orphans_sync
from drillyard.api.options import unique_name
from drillyard.errors import NoSuchDeployment, RuntimeRefusal
from drillyard.health.report import NullListener, Problem, Report, ReportOutcome
from drillyard.inputs.quantities import parse_timeout
from drillyard.integrations.pytest_report import FailureReport, report_failed_start, report_failed_test
from drillyard.model.deployment import format_name_option
from drillyard.model.topology import TopologyError

REFUSALS = (RuntimeRefusal, TopologyError)

Note = Callable[[str], object]


class FixtureClusters:
    """The clusters of one pytest process. The callback `note` adds a line to the terminal summary."""

    def __init__(self, keep: bool, worker: str, note: Note) -> None:
        self._keep = keep
        self._stem = "-".join(("pytest", *re.findall("[a-z0-9]{1,8}", worker.lower())[:1]))
        self._note = note
        self._shared: _StartedCluster | None = None
        # the current test's clusters, mapped to the time at which each was handed to the test
        self._in_use: dict[SyncCluster, float] = {}
        self._unreported: list[FailureReport] = []
        for gone in down_orphans_sync():
            words = "was removed because the program that started it had been killed"
            note(f"{gone.deployment} {words}{_evidence_suffix(gone.evidence)}")

    def get_shared_cluster(self, test: str, options: Mapping[str, Any]) -> SyncCluster:
        """Return the session's shared cluster, reset to an empty and healthy state."""
        if self._shared is not None:
            why = self._reset(self._shared, test) if self._shared.options == options else "other options"
            if why:
                self._release_shared()
        if self._shared is None:
            self._shared = self._start(test, options)
        self._in_use[self._shared.cluster] = time.time()
        return self._shared.cluster

    @contextmanager
    def start_fresh_cluster(self, test: str, options: Mapping[str, Any]) -> Iterator[SyncCluster]:
        begun = self._start(test, options)
        self._in_use[begun.cluster] = time.time()
        try:
            yield begun.cluster
        finally:
            self._in_use.pop(begun.cluster, None)
            self._release(begun)

    def failure_reports(self, test: str, reason: str) -> list[FailureReport]:
        """Save evidence and return a report for each cluster of the current test. Later calls return nothing."""
        reports = self._unreported + [
            report_failed_test(cluster, reason, since) for cluster, since in self._in_use.items()
        ]
        for report in reports:
            self._note(f"{test}: {reason}{_evidence_suffix(report.evidence)}")
        self.end_test()
        return reports

    def end_test(self) -> None:
        self._unreported.clear()
        self._in_use.clear()

    def close(self) -> None:
        self._release_shared()

    def _reset(self, begun: _StartedCluster, test: str) -> str:
        """Reset the cluster. Return the reason why it must be replaced, or an empty string if it can be reused."""
        name = begun.cluster.name
        try:
            done = begun.cluster.reset(begun.timeout_s)
        except RuntimeRefusal as refused:
            why = str(refused)
        else:
            if done.evidence:
                self._note(f"{name}: a member exited unexpectedly before {test}{_evidence_suffix(done.evidence)}")
            is_scaled = _member_names(done.report) != begun.members
            if done.ending is ReportOutcome.OK:
                return "other members" if is_scaled else ""
            why = _describe_problem(done.report.trouble)
        self._note(f"{name} could not be reset before {test} and is replaced by a new cluster: {why}")
        return why

    def _start(self, test: str, options: Mapping[str, Any]) -> _StartedCluster:
        known = [field.name for field in fields(ClusterOptions)]
        for name in options:
            if name not in known:
                pytest.fail(
                    f"tikv_cluster_options: unknown option {name!r}; valid options: {', '.join(known)}", pytrace=False
                )
        context = cluster_sync(
            unique_name(self._stem), keep=self._keep, listener=_InterruptionListener(self._note), **options
        )
        try:
            cluster = context.__enter__()
        except NotReady as error:
            self._unreported.append(report_failed_start(error.report))
            why = str(error)
        except REFUSALS as error:
            why = str(error)
        else:
            return _StartedCluster(cluster, context, dict(options), _member_names(cluster.report))
        pytest.fail(f"could not start a cluster for {test}: {why}", pytrace=False)

    def _release_shared(self) -> None:
        begun, self._shared = self._shared, None
        if begun is not None:
            self._release(begun)

    def _release(self, begun: _StartedCluster) -> None:
        """Remove the cluster or, with --drillyard-keep, note that it is still running."""
        name = begun.cluster.name
        try:
            if self._keep:
                option = format_name_option(name)
                self._note(f"{name} is kept: `drillyard status{option}`, `drillyard down --delete-data{option}`")
            else:
                self._remove_cluster(begun.cluster)
        finally:
            with contextlib.suppress(RuntimeRefusal):
                begun.context.__exit__(None, None, None)

    def _remove_cluster(self, cluster: SyncCluster) -> None:
        try:
            down = cluster.down(delete_data=True)
        except NoSuchDeployment:  # the test has already removed it
            return
        except RuntimeRefusal as refused:
            self._note(f"{cluster.name} could not be stopped: {refused}")
            return
        if down.evidence:
            self._note(f"{cluster.name}: a member exited unexpectedly{_evidence_suffix(down.evidence)}")
        if not down.is_clean:
            self._note(f"{cluster.name} did not stop completely; still present: {', '.join(down.left)}")


@dataclass(frozen=True, slots=True)
class _StartedCluster:
    cluster: SyncCluster
    context: AbstractContextManager[SyncCluster]
    options: Mapping[str, Any]
    members: tuple[str, ...]

    @property
    def timeout_s(self) -> float:
        return parse_timeout(self.options.get("timeout_s", ClusterOptions().timeout_s), "timeout_s")


class _InterruptionListener(NullListener):
    """Adds the evidence path to the terminal summary when a cluster's start is interrupted."""

    def __init__(self, note: Note) -> None:
        self._note = note

    def cut_short(self, trouble: Problem) -> None:
        self._note(_describe_problem(trouble))


def _member_names(report: Report | None) -> tuple[str, ...]:
    return tuple(row.name for row in report.members) if report is not None else ()


def _describe_problem(trouble: Problem | None) -> str:
    return "" if trouble is None else f"{trouble.text}{_evidence_suffix(trouble.evidence)}"


def _evidence_suffix(where: str) -> str:
    return f"; evidence: {where}" if where else ""
