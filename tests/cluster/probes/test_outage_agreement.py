"""Compare Drillyard's outage measurement with an independent client that times the same outages.

The two run in separate processes and poll at different rates. On a busy machine, a process that is descheduled sees a
longer outage, so this test only bounds the median difference over a few faults. `./yard bench ruler` compares fifty
outages and reports every difference.
"""

from __future__ import annotations

import statistics

import pytest

from bench.independent import IndependentClient
from drillyard.health.report import ReportOutcome
from drillyard.operations.measure_outage import OutageReport
from tests.support.client_cluster import ClientCluster

TOLERANCE_S = 0.05
ROUNDS = {"kill": 8, "pause": 4}
UNDO = {"kill": "start", "pause": "resume"}


@pytest.mark.alone
@pytest.mark.timeout(300)
def test_measured_outage_matches_an_independent_client(shared_cluster: ClientCluster) -> None:
    reports: list[OutageReport] = []
    with IndependentClient(shared_cluster.pd_endpoints) as witness:
        for operation, rounds in ROUNDS.items():
            for _ in range(rounds):
                member = shared_cluster.region_leader()
                reports.append(shared_cluster.cluster.measure(operation, member, timeout_s=60))
                getattr(shared_cluster.cluster, UNDO[operation])(member)
                shared_cluster.heal()
    compared = []
    for report in reports:
        (one,) = report.regions
        assert report.ending is ReportOutcome.OK, report
        assert one.gap is not None, report
        seen_s = witness.longest_gap_s(report.strike.asked_at, report.strike.done_at + report.watched_s)
        compared.append((report.order.operation.value, round(one.gap.length_s, 3), round(seen_s, 3)))
    differences = [abs(ours - theirs) for _, ours, theirs in compared]
    assert statistics.median(differences) < TOLERANCE_S, compared
