"""How a previous run ended, and which restarts are worth a warning."""

from dataclasses import replace
from pathlib import Path

import pytest

from drillyard.health.findings.recent_restarts import MAX_EXAMINED, find_late_starters, recent_restart
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.health.log_location import locate_log
from drillyard.health.previous_runs import PreviousRun, RunEnding, judge_ending
from drillyard.health.restarts import RestartState
from drillyard.model.machine import MachineFacts
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role

NOW, DAY = 1_000_000.0, 86400
REAL_LINES = [line for path in (Path(__file__).parent / "real_logs").iterdir() for line in path.read_text().split("\n")]


def real(words):
    return next(line for line in REAL_LINES if words in line)


WELCOME, STOPPING, ORDINARY = real("Welcome to Placement"), real("receive signal 15"), real("[WARN]")


@pytest.mark.parametrize(
    ("lines", "markers", "ending", "detail"),
    [
        ([ORDINARY, real("get ttl on non-ttl")], [], RunEnding.PANIC, "get ttl on non-ttl store"),
        ([real("walpb: crc mismatch")], [], RunEnding.FATAL_ERROR, "run server failed, error=[PD:etcd"),
        ([real("got signal to exit"), ORDINARY], [], RunEnding.CLEAN, ""),
        ([ORDINARY], [WELCOME, STOPPING], RunEnding.CLEAN, ""),
        ([ORDINARY], [STOPPING, WELCOME], RunEnding.ABRUPT, ""),
        ([real("get ttl on non-ttl"), WELCOME, ORDINARY], [], RunEnding.ABRUPT, ""),
    ],
)
def test_real_log_lines_show_how_a_run_ended(lines, markers, ending, detail):
    found = judge_ending(lines, markers)
    assert (found[0], found[1][: len(detail) or None]) == (ending, detail)


def survey(ending, ago_s, others_s=(DAY, DAY), down_s=5, starts_s=(), **member):
    run = PreviousRun(ending, "", NOW - ago_s - down_s, tuple(NOW - one for one in starts_s))
    others = (SurveyedMember(f"other{at}", started_at=NOW - one) for at, one in enumerate(others_s))
    return Survey((SurveyedMember("kv", started_at=NOW - ago_s, previous_run=run, **member), *others), at=NOW)


SITUATIONS = {
    "a kill": (survey(RunEnding.ABRUPT, 10), True),
    "a kill in a new cluster": (survey(RunEnding.ABRUPT, 10, (30, 30)), True),
    "a panic during a rolling restart": (survey(RunEnding.PANIC, 10, (60, DAY), restart=RestartState.REJOINING), True),
    "a start after a power cut everywhere": (survey(RunEnding.ABRUPT, 10, (30, 30), down_s=600), False),
    "a late return from a long outage": (survey(RunEnding.ABRUPT, 10, (900, 900), down_s=DAY), True),
    "a lone clean restart": (survey(RunEnding.CLEAN, 180), True),
    "perhaps the first step of a rolling restart": (survey(RunEnding.CLEAN, 60), False),
    "a rolling restart": (survey(RunEnding.CLEAN, 180, (500, DAY)), False),
    "an old clean restart": (survey(RunEnding.CLEAN, 700), False),
    "a loop of clean restarts": (survey(RunEnding.CLEAN, 10, starts_s=(200, 100, 10)), True),
    "three starts of the whole cluster": (survey(RunEnding.CLEAN, 10, (13, 13), starts_s=(200, 100, 10)), False),
    "a lone start without a log": (survey(RunEnding.UNKNOWN, 10), True),
    "two starts without a log": (survey(RunEnding.UNKNOWN, 10, (150, DAY)), True),
    "a new cluster without logs": (survey(RunEnding.UNKNOWN, 10, (40, 40)), False),
}


@pytest.mark.parametrize("name", SITUATIONS)
def test_only_unplanned_restarts_are_reported(name):
    seen, is_reported = SITUATIONS[name]
    assert [one.severity for one in recent_restart.apply(seen)] == ["warning"] * is_reported


def test_a_suspected_kill_comes_with_the_memory_figures():
    facts = {"machine": MachineFacts(4, 16 << 30), "settings": {"storage.block-cache.capacity": "12288MiB"}}
    (finding,) = recent_restart.apply(survey(RunEnding.ABRUPT, 10, starts_s=(300, 100, 10), **facts))
    assert finding.measured.startswith("kv restarted 10 s ago, and has started 3 times in 5 min: its log has no shut")
    assert finding.measured.endswith("it has 16.0 GiB of memory; its block cache may take 75%")


def test_few_logs_are_searched_however_large_the_cluster():
    members = tuple(SurveyedMember(f"kv{n}", started_at=NOW - 200 + n) for n in range(200))
    assert find_late_starters(Survey(members, at=NOW)) == list(members[::-1][:MAX_EXAMINED])
    assert find_late_starters(Survey(members, at=NOW + 1800)) == []


def test_the_path_of_a_log_is_guessed_only_for_tiup():
    member = DeployedMember("kv", Role.TIKV, addresses={"client": "kv0:20160"}, deploy_path="/deploy/tikv-20160/bin")
    assert locate_log(member) == "on its host kv0 (probably /deploy/tikv-20160/log/tikv.log)"
    assert "--log-file" in locate_log(replace(member, deploy_path="/usr/bin"))
