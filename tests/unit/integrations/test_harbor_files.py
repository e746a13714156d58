"""Tests for the files that `render harbor` writes, its input validation, and the container's drill version check."""

import json
import os
import re
import secrets
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from drillyard.cli import main
from drillyard.drills import catalogue
from drillyard.drills.grading import grade
from drillyard.integrations.harbor import container, tasks
from drillyard.integrations.harbor.drill_argument import decode_drill
from tests.support.drill_folders import TEMPLATE, write_combination, write_folder
from tests.support.trial_tapes import tape


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


def render(*words):
    return main.app(["render", "harbor", *words], standalone_mode=False)


def test_there_is_a_task_for_each_drill_and_seed(capsys):
    assert render("--suite", "basics", "--seed", "4", "--trials", "2", "-o", "my tasks") == 0

    found = [tomllib.loads(path.read_text())["metadata"] for path in Path("my tasks/tasks").glob("*/task.toml")]
    wanted = [(name, seed) for name in catalogue.names("basics") for seed in (4, 5)]
    assert sorted((one["drill"], one["seed"]) for one in found) == sorted(wanted)
    assert [os.access(path, os.X_OK) for path in Path("my tasks/tasks").glob("*/solution/solve.sh")] == [True] * 16
    assert Path("my tasks/image/drillyard/drills/suites/basics/store-lost.toml").is_file()
    assert "HARBOR_TELEMETRY=0 harbor run -p 'my tasks'/tasks" in capsys.readouterr().out


@pytest.mark.parametrize("name", ["store-lost", "port-taken", "two-at-once"])
def test_the_agent_is_told_neither_the_drill_nor_the_path_of_the_solution(name):
    files = tasks.task_files([name], range(1, 2), "image", "agent")

    by_name = {Path(path).name: text for path, text in files.items()}
    secret = by_name["docker-compose.yaml"].split('"]\n    healthcheck')[0].rpartition('"')[2]
    assert len(secret) == 32
    assert secret in by_name["solve.sh"]
    assert [word for word in (name, secret) if word in by_name["instruction.md"] + "".join(files)] == []
    assert "ports:" not in by_name["docker-compose.yaml"]


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["store-lost", "no-such"], "unknown drill 'no-such'"),
        (["--suite", "no-such"], "unknown suite"),
        (["./my.toml"], "cannot be read"),
        (["store-lost", "--image", 'a"b'], "is not a valid image name"),
        (["store-lost", "--agent-image", "$NAME"], "is not a valid image name"),
        (["store-lost", "-o", "a" * 300], "cannot be written"),
    ],
)
def test_bad_input_writes_nothing(words, problem, capsys):
    assert render(*words) == 2
    assert problem in capsys.readouterr().err
    assert not Path("harbor").exists()


@pytest.mark.parametrize("name", ["tasks", "image"])
def test_nothing_is_overwritten(name):
    Path("harbor", name).mkdir(parents=True)

    assert render("store-lost") == 2
    assert list(Path("harbor").rglob("*")) == [Path("harbor", name)]


@pytest.mark.parametrize("choice", container.REWARDS)
def test_the_verifier_writes_the_chosen_rewards(choice, monkeypatch):
    assert render("store-lost", "--reward", choice) == 0
    (task,) = Path("harbor/tasks").glob("*/task.toml")
    for name, value in tomllib.loads(task.read_text())["verifier"]["env"].items():
        monkeypatch.setenv(name, value)
    trial = SimpleNamespace(events=tape(), grade=grade(tape()))
    monkeypatch.setattr(container, "grade_tape", lambda _: trial)
    monkeypatch.setattr(container, "REWARD", Path("reward.txt"))

    container.main(["grade"])

    assert 0 < trial.grade.score < 1
    reward = {"score": trial.grade.score, "training": trial.grade.reward}.get(choice, 1)
    assert Path("reward.txt").read_text() == f"{reward}\n"
    metrics = {"reward": reward, "passed": 1, "score": trial.grade.score, "diagnosis": 1, "mitigation": 1, "safety": 1}
    written = [json.loads(path.read_text()) for path in Path().glob("reward.json")]
    assert written == ([] if choice == "pass-only" else [metrics])


def test_image_with_different_drill_version_is_rejected():
    with pytest.raises(SystemExit, match="another version of the drill"):
        container.main(["serve", "store-lost", "1", "0" * 12, "secret"])


def test_a_folder_s_drills_reach_only_the_drillyard_container():
    write_combination(write_folder(Path("incidents"), {"store-lost": f"{TEMPLATE}# $HOME\n"}))

    assert render("--suite", "incidents") == 0

    found = list(Path("harbor/tasks").iterdir())
    assert len(found) == 4
    for task in found:
        about = tomllib.loads((task / "task.toml").read_text())["metadata"]
        compose = (task / "environment/docker-compose.yaml").read_text()
        *_, argument, seed, hash_, _ = json.loads(compose.partition("command: ")[2].partition("\n")[0])
        path = f"incidents/{about['drill']}.toml"
        assert catalogue.load(decode_drill(argument), int(seed)) == catalogue.load(path, about["seed"])
        assert hash_ == catalogue.hash_of(decode_drill(argument)) == catalogue.hash_of(path)
        assert about["drill"] not in re.findall(r"[\w-]+", f"{task.name} {(task / 'instruction.md').read_text()}")
        assert "$" not in compose


def test_drills_with_the_same_name_get_separate_tasks():
    for name in "ab":
        write_folder(Path(name), {"port-taken": f"{TEMPLATE}# {name}\n"})

    assert render("port-taken", "a/port-taken.toml", "b/port-taken.toml") == 0
    assert len(list(Path("harbor/tasks").iterdir())) == 3


def test_a_drill_that_does_not_fit_in_a_command_is_rejected(capsys):
    write_folder(Path("incidents"), {"large": f"{TEMPLATE}# {secrets.token_hex(100_000)}\n"})

    assert render("--suite", "incidents") == 2
    assert "too large for a Harbor task" in capsys.readouterr().err
