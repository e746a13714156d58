"""On an overloaded machine, Drillyard may be slow or give no result, but it must not give a wrong one.

Each test repeats its scenario for a share of ten minutes, and finishes the round that it has begun.
"""

import asyncio
import time
from itertools import cycle

import pytest

from drillyard import load
from drillyard.access import OperationContext
from drillyard.api import ClusterOptions, Yard
from drillyard.campaigns.drill_check import check
from drillyard.drills.check import build_check_cases
from drillyard.drills.grading import GradeResult
from drillyard.runtimes.contract import UpRequest

pytestmark = pytest.mark.timeout(1200)
READY_S = 180
DRILLS = ("store-lost", "pd-quorum-lost", "store-frozen", "leaders-evicted")
CAUSES_OF_A_SLOW_MACHINE = {"cpu-starved", "slow-disk", "slow-start"}


def repeat(cases, minutes):
    deadline = time.monotonic() + 60 * minutes
    for case in cycle(cases):
        yield case
        if time.monotonic() > deadline:
            return


@pytest.mark.parametrize("kind", ["solution", "trap"])
def test_a_trial_has_the_right_result_or_is_void(tmp_path, record_testsuite_property, kind):
    for name in repeat(DRILLS, minutes=2.5):
        proofs = [proof for proof in build_check_cases(name, 1) if proof.kind == kind][:1]
        [found] = asyncio.run(
            check(OperationContext.for_home(tmp_path), proofs, UpRequest(), tmp_path, 1, lambda checked: None)
        )
        grade = found.trial.grade
        record_testsuite_property(f"{kind} of {name}", grade.result.value)
        assert found.is_as_expected or grade.result is GradeResult.VOID, (name, grade, found.trial.tape)


def test_a_start_that_times_out_is_not_blamed_on_a_member(tmp_path):
    async def start(timeout_s):
        yard = Yard(tmp_path)
        try:
            report = await yard.up(ClusterOptions(timeout_s=timeout_s))
            assert report.is_ready or report.trouble.cause.name in CAUSES_OF_A_SLOW_MACHINE, report.trouble
            later = await yard.cluster().verify(wait_s=READY_S)
            assert later.is_ready, later.trouble
        finally:
            await yard.cluster().down(delete_data=True)

    for timeout_s in repeat((1, 2, 3, 4, 5, 6), minutes=1.5):
        asyncio.run(start(timeout_s))


def test_a_cluster_without_a_member_is_never_called_healthy(own_cluster):
    cluster = own_cluster().cluster
    for member in repeat(("tikv0", "pd0", "tikv1", "pd1", "tikv2", "pd2"), minutes=1.5):
        cluster.kill(member)
        report = cluster.verify()
        assert not report.is_ready
        assert (report.trouble.cause.name, report.trouble.cause.members) == ("stopped", (member,))
        cluster.start(member)
        report = cluster.verify(wait_s=READY_S)
        assert report.is_ready, report.trouble


def test_no_acknowledged_write_is_lost_or_reported_as_lost(own_cluster):
    subject = own_cluster()

    async def kill_the_leader_under(plan):
        async with load.running(subject.pd_endpoints, plan) as running:
            await running.ready()
            leader = await asyncio.to_thread(subject.region_leader)
            await asyncio.to_thread(subject.cluster.kill, leader)
            await asyncio.sleep(5)
            await asyncio.to_thread(subject.start, leader)
            report = await asyncio.to_thread(subject.cluster.verify, wait_s=READY_S)
            assert report.is_ready, report.trouble
            return await running.stop()

    for plan in repeat((load.LoadPlan("a", rate=50, keys=100), load.LoadPlan("bank", threads=3, keys=20)), minutes=2):
        end = asyncio.run(kill_the_leader_under(plan))
        assert end.acknowledged > 0
        assert (end.lost, end.wrong) == (0, 0), end.explanations
