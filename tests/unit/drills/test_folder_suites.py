"""Tests for a folder as a suite, and for drills that have the same name. No trial runs."""

import asyncio
import json
import os
import shutil
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

import drillyard
from drillyard.campaigns.campaign_run import describe_incompatibility
from drillyard.campaigns.plan import read_campaign_file
from drillyard.campaigns.records import TrialJob
from drillyard.campaigns.trial import drill_source, trial_seed, void_result
from drillyard.cli import main
from drillyard.drills import catalogue, check
from drillyard.drills.grading import grade
from drillyard.drills.reports.drill_labels import label_drills
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.run import GradedTrial
from drillyard.errors import Misuse
from drillyard.inputs.limits import MAX_FOLDER_FILES
from drillyard.practice import pacing
from drillyard.practice.progress import BestPass, record_pass
from drillyard.practice.selection import Choice, pick_drill, progress_key
from drillyard.web import practice
from tests.support.drill_folders import TEMPLATE, write_combination, write_folder
from tests.support.schema_check import problems
from tests.support.trial_tapes import tape

EDITED = f"{TEMPLATE}# edited\n"
MINE = "incidents/store-lost.toml"


@pytest.fixture(autouse=True)
def incidents(tmp_path, monkeypatch):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    return write_folder(Path("incidents"), {"store-lost": TEMPLATE, "disk": TEMPLATE})


@pytest.fixture
def command(capsys):
    def call(*words, code=0):
        assert main.app(list(words), standalone_mode=False) == code
        return capsys.readouterr()

    return call


@pytest.mark.parametrize("suite", ["incidents", "./incidents", "incidents/"])
def test_list(command, suite):
    document = json.loads(command("drill", "list", "--suite", suite, "--json").out)
    assert problems(document) == []
    assert [(one["name"], one["file"]) for one in document["drills"]] == [
        ("disk", "incidents/disk.toml"),
        ("store-lost", MINE),
    ]


def test_a_built_in_suite_wins_over_a_folder(incidents):
    incidents.rename("basics")
    assert len(drillyard.list_drills("basics")) == 8
    for folder in ("./basics", Path("basics")):
        assert drillyard.list_drills(folder) == ("basics/disk.toml", "basics/store-lost.toml")


def test_other_files_are_skipped_with_a_message(command, incidents):
    write_folder(incidents, {"pyproject": "[project]", "campaign": 'suite = "."', ".draft": "["})
    write_folder(incidents / "old", {"older": TEMPLATE})
    write_folder(incidents / ".git", {"config": "["})
    (incidents / "README.md").touch()

    out, err = command("drill", "list", "--suite", "incidents")

    assert len(out.splitlines()) == 2
    assert err.splitlines() == [
        "skipping incidents/.draft.toml: it is hidden",
        "skipping incidents/campaign.toml: it is not a drill file",
        "skipping incidents/old: subfolders are not searched",
        "skipping incidents/pyproject.toml: it is not a drill file",
    ]


@pytest.mark.parametrize(
    ("drills", "problem"),
    [
        ({}, "the folder bad has no drill files"),
        ({"pyproject": "[project]"}, "skipped bad/pyproject.toml: it is not a drill file"),
        ({"broken": "title = "}, "bad/broken.toml"),
        ({"broken": TEMPLATE.replace("regions", "regoins")}, "bad/broken.toml: line 14"),
        ({"pair": 'format = 2\ntitle = "Two"\ncombines = "."'}, "bad/pair.toml: line 3: no two drills"),
        ({"pair": 'format = 2\ntitle = "Two"\ncombines = "../gone"'}, "line 3: the folder bad/../gone does not exist"),
        *(({name: TEMPLATE}, "invalid name") for name in ("a b", "-a", "a,b", "größe", "a" * 65, "a.toml")),
        (dict.fromkeys(map(str, range(MAX_FOLDER_FILES + 1)), ""), "more than the limit of 500"),
    ],
)
def test_a_bad_folder_is_rejected(command, drills, problem):
    write_folder(Path("bad"), drills)
    assert problem in command("drill", "list", "--suite", "bad", code=2).err


@pytest.mark.parametrize("words", ["drill list", "drill run", "drill check", "practice", "render harbor"])
@pytest.mark.parametrize(
    ("suite", "problem"), [("./gone", "does not exist"), (MINE, "is a file"), ("oncal", "did you mean oncall?")]
)
def test_every_command_rejects_a_bad_suite(command, words, suite, problem):
    assert problem in command(*words.split(), "--suite", suite, code=2).err


def test_a_pipe_is_not_read(incidents):
    os.mkfifo(incidents / "pipe.toml")
    with pytest.raises(Misuse, match=r"pipe\.toml is a broken link or a special file"):
        catalogue.names("incidents")


def test_the_sandbox_may_not_contain_the_folder(command):
    sandboxed = "--operator", "exec:true", "--sandbox", "--sandbox-path", "."
    assert "would expose the drills" in command("drill", "run", "--suite", "incidents", *sandboxed, code=2).err
    operator = '{ run = "exec:true", sandbox = true, sandbox_paths = ["."] }'
    Path("c.toml").write_text(f'suite = "incidents"\nruntime = "local"\noperators = [{operator}]')
    with pytest.raises(Misuse, match="would expose the drills"):
        read_campaign_file(Path("c.toml"))


def test_seeds_differ_between_drills_but_not_between_places(incidents):
    write_folder(incidents, dict.fromkeys("abcdef", TEMPLATE))
    moved = shutil.copytree(incidents, Path("elsewhere/other").absolute())
    seeds = {one: catalogue.seed_in_suite(one, 1) for one in catalogue.names("incidents")}

    assert [catalogue.seed_in_suite(one, 1) for one in catalogue.names(str(moved))] == list(seeds.values())
    assert len({catalogue.load(one, seed).targets[0] for one, seed in seeds.items()}) > 1
    assert seeds[MINE] != catalogue.seed_in_suite("store-lost", 1)


@pytest.mark.parametrize("combines", [".", "../parts", "parts"])
def test_a_copy_of_a_combination_needs_no_files(incidents, combines):
    path = str(write_combination(incidents, combines))
    copy, drill = catalogue.copy_of(path), catalogue.load(path, 1)
    assert drill.source == "the drills my-store and my-pd"

    with (incidents / combines / "my-pd.toml").open("a") as file:
        file.write("# edited\n")
    assert catalogue.hash_of(path) != catalogue.hash_of(copy)
    shutil.rmtree(incidents)
    assert catalogue.load(copy, 1) == drill


def test_look_alikes_come_from_the_folder():
    cases = check.build_look_alike_cases("incidents/disk.toml", 1, groups=catalogue.group_by_alert("incidents"))
    assert [(one.drill, one.name) for one in cases] == [(MINE, "disk: start the store")]


def test_the_check_shows_paths_only_for_namesakes():
    labels = check.label_checked_drills(["store-lost", MINE, "incidents/disk.toml", "incidents/disk.toml"])
    assert list(labels.values()) == ["store-lost", MINE, "disk"]


def header(suite="", drill_hash=""):
    return replace(tape()[0], drill="disk", suite=suite, drill_hash=drill_hash)


@pytest.mark.parametrize(
    ("origins", "labels"),
    [
        ([("", "a"), ("", "a")], ["disk", "disk"]),
        ([("", "a"), ("", "b")], ["disk (file a)", "disk (file b)"]),
        ([("basics 4", "a"), ("", "b"), ("", "")], ["disk (basics 4)", "disk (file b)", "disk (unknown file)"]),
        ([("basics 4", "a"), ("basics 4", "")], ["disk", "disk"]),
        ([("basics 3", ""), ("basics 4", ""), ("", "")], ["disk", "disk", "disk"]),
    ],
)
def test_labels(origins, labels):
    assert label_drills([header(*origin) for origin in origins]) == labels


def test_the_report_has_a_row_for_each_namesake():
    page = render_report([[header("", one), *tape()[1:]] for one in "aab"])
    assert [page.count(f"<th>disk (file {one})</th>") for one in "ab"] == [1, 1]


def plan_of(settings, file=Path("c.toml")):
    file.write_text(f'operators = ["none"]\n{settings}')
    return read_campaign_file(file)


def test_a_campaign_s_plan_does_not_depend_on_the_folder_s_place(incidents):
    write_combination(incidents)
    plan = plan_of('suite = "incidents/"')
    for drill in plan.drills:
        path = f"incidents/{drill.name}.toml"
        assert trial_seed(drill, 7) == catalogue.seed_in_suite(path, 7)
        assert catalogue.load(drill_source(drill), 7) == catalogue.load(path, 7)
    assert plan_of('suite = "."', incidents.rename("moved") / "c.toml") == plan


def test_a_campaign_selects_from_the_folder():
    [drill] = plan_of('suite = "incidents"\ndrills = ["store-lost"]').drills
    assert drill.text == TEMPLATE
    with pytest.raises(Misuse, match="there is no drill 'host-dead' in incidents/"):
        plan_of('suite = "incidents"\ndrills = ["host-dead"]')
    with pytest.raises(Misuse, match="rename a file"):
        plan_of(f'drills = ["store-lost", "{MINE}"]')


@pytest.mark.parametrize(
    ("other", "why"),
    [
        ('drills = ["store-lost"]', "another drill with that name"),
        ('suite = "edited"', "another drill with that name"),
        (f'drills = ["{MINE}"]', "different seeds"),
    ],
)
def test_campaigns_with_namesakes_are_incompatible(other, why):
    write_folder(Path("edited"), {"store-lost": EDITED})
    plans = plan_of('suite = "incidents"'), plan_of(other)
    jobs = (
        TrialJob(version="1", terms=one.terms, operator=one.operators[0], drill=one.drills[-1], round=1)
        for one in plans
    )
    assert why in describe_incompatibility(*(void_result(job, "") for job in jobs))


def test_practice_picks_from_the_folder(incidents):
    assert pick_drill(Choice("store-lost"), [], "", Random(1), "incidents") == MINE
    for seed in range(5):
        passed = ["store-lost", progress_key("incidents/disk.toml")]
        assert pick_drill(Choice(), passed, "", Random(seed), "incidents") == MINE
    write_folder(incidents, {"live-batch": TEMPLATE.replace("store-down/", "our-alert/")})
    own = pick_drill(Choice(group="our-alert"), [], "", Random(1), "incidents")
    assert (own, pacing.paced_source(own)) == ("incidents/live-batch.toml", None)


def test_a_practice_session_runs_and_lists_the_folder_s_drills(tmp_path, monkeypatch):
    ran = []

    async def drill(source, operator, **options):
        ran.append(source)
        return GradedTrial(grade(tape()), Path("t.jsonl"), (header("", catalogue.hash_of(source)), *tape()[1:]))

    async def serve_during(trials, backend, feed, port, on_ready):
        running = asyncio.create_task(trials)
        await asyncio.sleep(0)
        backend.practice("next", {})
        await asyncio.sleep(0)
        running.cancel()
        shown.update(feed.state["practice"])

    shown = {}
    monkeypatch.setattr(practice, "serve_during", serve_during)
    session = practice.Practice(SimpleNamespace(home=tmp_path, drill=drill), "practice", 60, print, "incidents")
    asyncio.run(session.serve(Choice(), 1, 0, print, is_guided=False))

    assert sorted(ran) == ["incidents/disk.toml", MINE]
    assert list(shown["groups"]) == ["store-down"]
    assert [(one["name"], "score" in one) for one in shown["drills"]] == [("disk", True), ("store-lost", True)]


def test_a_pass_belongs_to_one_version_of_one_file(command, incidents, tmp_path):
    (tmp_path / "home").mkdir()
    record_pass(tmp_path / "home", progress_key(MINE), BestPass(1.0, 0))
    write_folder(Path("edited"), {"store-lost": EDITED})
    incidents.rename("moved")

    passes = [
        command("practice", "--list", "--suite", one).out.count("passed") for one in ("moved", "edited", "basics")
    ]
    assert passes == [1, 0, 0]
