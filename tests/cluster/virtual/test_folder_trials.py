"""Runs the drills in a folder on virtual time. The folder's `store-lost` differs from the built-in drill."""

import asyncio
import shutil
from pathlib import Path

import pytest

import drillyard
from drillyard.drills import catalogue
from tests.support.drill_folders import TEMPLATE, write_folder
from tests.support.shell import Shell

QUICK = TEMPLATE.replace("regions = 16", "regions = 2")
MINE = "incidents/store-lost.toml"
VIRTUAL = "--runtime", "virtual", "--seed", "1", "--json"


@pytest.fixture
def shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_folder(Path("incidents"), {"store-lost": QUICK})
    return Shell(tmp_path / "home")


def test_run_and_replay(shell):
    trial = shell("drill", "run", "--suite", "incidents", "--operator", "expert", *VIRTUAL).document["trial"]

    assert (trial["result"], trial["drill"], trial["suite"]) == ("passed", "store-lost", "")
    assert (trial["drill_hash"], trial["seed"]) == (catalogue.hash_of(MINE), catalogue.seed_in_suite(MINE, 1))
    assert "not recorded with a built-in drill" in shell("drill", "replay", trial["tape"]).err
    assert shell("drill", "replay", trial["tape"], "--drill", "incidents").code == 0
    write_folder(Path("incidents"), {"store-lost": TEMPLATE})
    assert "is not the drill that recorded the tape" in shell("drill", "replay", trial["tape"], "--drill", MINE).err


def test_a_namesake_cannot_replay_the_tape_of_a_built_in_drill(shell):
    trial = shell("drill", "run", "store-lost", "--operator", "rules", *VIRTUAL).document["trial"]
    write_folder(Path("edited"), {"store-lost": catalogue.read_source("store-lost") + "\n# edited\n"})
    assert "is not the drill that recorded the tape" in shell("drill", "replay", trial["tape"], "--drill", "edited").err


def test_a_random_drill_comes_from_the_folder(shell):
    trial = shell("drill", "run", "--suite", "incidents", "--random", "--operator", "expert", *VIRTUAL).document[
        "trial"
    ]
    assert trial["drill_hash"] == catalogue.hash_of(MINE)


def test_check(shell):
    found = shell("drill", "check", "--suite", "incidents", "--solutions", *VIRTUAL).document
    assert [(one["file"], one["holds"]) for one in found["proofs"] + found["allowances"]] == [(MINE, True)] * 2


def test_a_campaign_runs_from_its_plan_and_resumes_from_another_place(shell):
    def run(file, on_result):
        return asyncio.run(drillyard.Yard(shell.home).campaign(file, "results", jobs=1, on_result=on_result))

    Path("incidents/c.toml").write_text('suite = "."\noperators = ["expert"]\ntrials = 2')
    shutil.copytree("incidents", "moved")
    with pytest.warns(UserWarning, match="c.toml: it is not a drill file"):
        first = run("incidents/c.toml", lambda _: shutil.rmtree("incidents", ignore_errors=True))
    with pytest.warns(UserWarning, match="c.toml: it is not a drill file"):
        resumed = run("moved/c.toml", lambda _: pytest.fail("a finished trial ran again"))

    assert [one.result.grade.result for one in first.trials] == ["passed"] * 2
    assert resumed.trials == first.trials
    assert drillyard.read_tape(first.trials[0].tape).trial.drill_hash == first.trials[0].result.drill_hash
