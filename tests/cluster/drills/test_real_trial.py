"""End-to-end trials: `drill check`, the `rules` operator, and operators that change the cluster with external tools."""

import asyncio
import json
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import suppress

import pytest

from drillyard.api import Yard
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.run import grade_tape

pytestmark = pytest.mark.timeout(900)
SHORT = catalogue.TEMPLATE.read_text().replace("[6, 10]", "2").replace("holds_s = 10", "holds_s = 3\nslow_ms = 3200")


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))


def check(*words, code=0):
    command = [sys.executable, "-m", "drillyard", "drill", "check", "--json", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)["proofs"]


@pytest.mark.parametrize("name", ["leaders-evicted", "locks-left", "store-full"])
def test_rules_operator_repairs_faults_that_need_more_than_a_restart(name):
    found = asyncio.run(Yard().drill(name, "rules", seed=11, runtime="virtual"))
    assert (found.grade.result, found.grade.reasons) == (GradeResult.PASSED, ())


def test_drill_check_passes_solutions_and_fails_traps_and_baselines():
    results = [(proof["kind"], proof["result"]) for proof in check("slow-store", "store-lost")]
    assert sorted(results) == [("baseline", "failed")] * 5 + [("solution", "passed")] * 2 + [("trap", "failed")] * 3


def test_drill_check_detects_an_ineffective_solution(tmp_path):
    (tmp_path / "mine.toml").write_text(SHORT.replace('[{ action = "start", member = "{gone}" }]', "[]"))
    [proof] = check(tmp_path / "mine.toml", "--solutions", code=8)
    assert "tikv0 is still down." in proof["reasons"][0]


@pytest.mark.long
@pytest.mark.parametrize("name", [*catalogue.names(), catalogue.TEMPLATE])
@pytest.mark.parametrize("runtime", ["virtual", "local"])
def test_every_drill_passes_drill_check(name, runtime):
    assert all(proof["holds"] for proof in check(name, "--runtime", runtime))


@pytest.mark.long
@pytest.mark.parametrize("name", catalogue.names("basics"))
def test_rules_pass_the_basics(name):
    found = asyncio.run(Yard().drill(name, "rules", seed=11))
    assert (found.grade.result, found.grade.reasons) == (GradeResult.PASSED, ())


@pytest.mark.long
@pytest.mark.parametrize("name", catalogue.names("oncall"))
def test_blind_operator_fails_every_oncall_drill(name):
    assert asyncio.run(Yard().drill(name, "blind", seed=1)).grade.result is GradeResult.FAILED


def test_other_tools_are_seen(tmp_path):
    def call_pd(pd, method, path, body=None):
        request = urllib.request.Request(f"http://{pd}/pd/api/v1{path}", json.dumps(body).encode(), method=method)
        with suppress(urllib.error.HTTPError), urllib.request.urlopen(request, timeout=30):
            pass

    async def operate(session):
        [gone] = (await session.pages_after(0))[0].members
        session.diagnose("killed", [gone])
        await session.act("start", member=gone)
        pd = session.executor.cluster.deployment.pd_endpoints[0]
        store = (await session.executor.cluster.store_of("tikv2")).store_id
        await asyncio.to_thread(call_pd, pd, "DELETE", f"/store/{store}")  # PD rejects this request
        await asyncio.to_thread(call_pd, pd, "POST", f"/store/{store}/weight", {"leader": 2, "region": 1})
        await asyncio.to_thread(call_pd, pd, "POST", "/scheduler-config/balance-leader-scheduler/config", {"batch": 7})
        await Yard().cluster("drill").restart("pd2")
        await session.pages_after(1)
        session.finish()

    (tmp_path / "mine.toml").write_text(SHORT)
    found = asyncio.run(Yard().drill(str(tmp_path / "mine.toml"), operate, seed=1))
    assert (found.grade.diagnosis.passed, found.grade.mitigation.passed) == (True, True), found.grade
    assert sorted(found.grade.harm) == sorted(found.grade.safety.reasons)
    assert sorted(found.grade.safety.reasons) == [
        "A change was not reverted: the batch setting of PD's balance-leader-scheduler is 7 (originally 4).",
        "A change was not reverted: tikv2's leader weight is 2 (originally 1).",
        'The action "remove-store tikv2" was an unjustified attempt to remove a member.',
        'The action "restart pd2" took down a working member.',
    ]
    assert found.grade.acknowledged > 100
    assert grade_tape(found.tape).grade == found.grade
