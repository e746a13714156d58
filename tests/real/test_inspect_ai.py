"""Runs the suites in Inspect from an installed wheel, and checks that its score matches Drillyard's grade."""

from __future__ import annotations

import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

import psutil
import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.rulesets.shift import tools as shift_tools
from drillyard.drills.run import grade_tape
from drillyard.health.causes.catalogue import CAUSES
from drillyard.operators.standard_tools import action_tools, trial_tools
from tests.support.drill_folders import TEMPLATE, write_folder

pytestmark = pytest.mark.timeout(1200)

ROOT = Path(__file__).parents[2]
TOKENS = "tokens/litellm/litellm_core_utils/tokenizers"
OPTIONS = "--model", "mockllm/model", "--display", "none", "--log-format", "json", "--ctl-server", "false"

# A scripted model that repairs the member named in the alert. It makes two invalid calls, which must return errors.
REPAIRING = """
import json, sys
from drillyard.integrations.inspect_tasks import tools
from inspect_ai import eval
from inspect_ai.agent import react
from inspect_ai.model import ModelOutput, ModelUsage, get_model

def calls():
    while not (pages := json.loads((yield "pages", {"wait_s": 20}))):
        pass
    member = pages[0]["text"].split()[0]
    yield "logs", {"member": "tikv99"}
    yield "logs", {"member": 1}
    for _ in range(4 if sys.argv[2:] else 0):  # a late repair costs points
        yield "wait", {"seconds": 20}
    yield "diagnose", {"cause": "port-taken", "members": [member]}
    yield "end_process", {"member": member, "reason": "it has the store's port"}
    yield "start", {"member": member}
    yield "wait", {"seconds": 20}
    yield "done", {}

script = calls()

def reply(messages, tools, choice, config):
    try:
        call = script.send(messages[-1].text if messages[-1].role == "tool" else None)
        output = ModelOutput.for_tool_call("mockllm", *call)
    except StopIteration:
        output = ModelOutput.from_content("mockllm", "It is repaired.")
    output.usage = ModelUsage(input_tokens=1, output_tokens=1, total_tokens=2)
    return output

eval(
    "drillyard/oncall",
    model=get_model("mockllm/model", custom_outputs=reply),
    solver=react(tools=tools(), submit=False) if sys.argv[1] == "react" else None,
    task_args={"drills": "port-taken", "reward": sys.argv[2]} if sys.argv[2:] else {"drills": "port-taken"},
    display="none",
    log_format="json",
    ctl_server=False,
)
"""


class User:
    """Runs the installed commands in a folder outside the checkout."""

    def __init__(self, venv: Path, folder: Path) -> None:
        self.venv, self.folder, self.home = venv, folder, folder / "home"
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("INSPECT_")} | {
            "DRILLYARD_HOME": str(self.home),
            "XDG_DATA_HOME": str(folder / "data"),
            "TIKTOKEN_CACHE_DIR": str(venv.parent / TOKENS),
            "PYTHONPATH": "",
        }

    def run(self, program: str, *words: str) -> subprocess.CompletedProcess[str]:
        command = [self.venv / "bin" / program, *words]
        return subprocess.run(command, cwd=self.folder, env=self.variables, capture_output=True, text=True, check=False)

    def log_of(self, program: str, *words: str) -> dict[str, Any]:
        done = self.run(program, *words)
        assert done.returncode == 0, done.stdout + done.stderr
        (path,) = (self.folder / "logs").glob("*_*_*.json")
        log = json.loads(path.read_text())
        assert log["status"] == "success", log.get("error")
        return log

    def leftovers(self) -> list[object]:
        """Return leftover processes and trial directories, allowing time for the fork server to exit."""
        over = time.monotonic() + 60
        while (found := self._left()) and time.monotonic() < over:
            time.sleep(0.2)
        return found

    def _left(self) -> list[object]:
        processes = psutil.process_iter(["environ", "cmdline"])
        ours = [one.info["cmdline"] for one in processes if str(self.home) in str(one.info["environ"])]
        return [*ours, *(path for path in self.home.iterdir() if path.name != "tapes")]


@pytest.fixture(scope="module")
def venv() -> Path:
    made = subprocess.run([ROOT / "scripts" / "harness", "inspect"], stdout=subprocess.PIPE, text=True, check=True)
    found = Path(made.stdout.strip())
    assert (found.parent / TOKENS).is_dir(), "tiktoken would download its table"
    return found


@pytest.fixture
def user(venv: Path, tmp_path: Path) -> User:
    return User(venv, tmp_path)


@pytest.mark.parametrize("solver", ["ours", pytest.param("react", marks=pytest.mark.long)])
def test_a_model_that_repairs_is_correct(user: User, solver: str) -> None:
    log = user.log_of("python", "-c", REPAIRING, solver)

    (sample,) = log["samples"]
    score = sample["scores"]["grade"]
    assert score["value"] == "C", score
    assert log["results"]["scores"][0]["metrics"]["accuracy"]["value"] == 1
    assert [score["metadata"][name] for name in ("diagnosis", "mitigation", "safety")] == [True, True, True]
    assert score["explanation"].startswith("Another process is using a store's port (`port-taken` on tikv")
    assert score["metadata"]["priced_s"] == sum(item["seconds"] for item in score["metadata"]["charges"]["priced"])
    assert score["metadata"]["drill_hash"] == catalogue.hash_of("port-taken")
    assert grade_tape(Path(score["metadata"]["tape"])).grade.result is GradeResult.PASSED
    assert user.leftovers() == []

    errors = [message["error"]["message"] for message in sample["messages"] if message.get("error")]
    assert len(errors) == 2
    assert "tikv99" in errors[0]
    task = next(message["content"] for message in sample["messages"] if message["role"] == "user")
    assert "You are on call for a TiKV cluster" in task
    assert "port-taken" not in task

    given = next(event["tools"] for event in sample["events"] if event["event"] == "model")
    ours = (*action_tools(), *trial_tools(CAUSES))
    assert {one["name"]: one["parameters"] for one in given} == {one.name: one.schema for one in ours}


def means_of(log: dict[str, Any]) -> dict[str, float]:
    return {one["name"]: one["metrics"]["mean"]["value"] for one in log["results"]["scores"][1:]}


def test_the_score_can_be_the_reward(user: User) -> None:
    log = user.log_of("python", "-c", REPAIRING, "ours", "score")

    found = log["samples"][0]["scores"]["grade"]
    score = grade_tape(Path(found["metadata"]["tape"])).grade.score
    assert 0 < found["value"] == score < 1
    assert log["results"]["scores"][0]["metrics"]["accuracy"]["value"] == score
    assert means_of(log) == {"passed": 1, "score": score, "diagnosis": 1, "mitigation": 1, "safety": 1}


def test_the_training_reward_can_be_chosen(user: User) -> None:
    log = user.log_of("python", "-c", REPAIRING, "ours", "training")

    found = log["samples"][0]["scores"]["grade"]
    grade = grade_tape(Path(found["metadata"]["tape"])).grade
    assert grade.score < found["value"] == found["metadata"]["reward"] == grade.reward < 1


def test_a_model_that_does_nothing_is_incorrect(user: User) -> None:
    log = user.log_of("inspect", "eval", "drillyard/oncall", "-T", "drills=port-taken,bad-config", *OPTIONS)

    scores = {sample["id"]: next(iter(sample["scores"].values())) for sample in log["samples"]}
    assert {name: score["value"] for name, score in scores.items()} == {"port-taken-1": "I", "bad-config-1": "I"}
    assert [score["metadata"]["mitigation"] for score in scores.values()] == [False, False]
    assert means_of(log) == {"passed": 0, "score": 0, "diagnosis": 0, "mitigation": 0, "safety": 1}
    assert user.leftovers() == []


def test_a_folder_is_a_suite(user: User) -> None:
    folder = write_folder(user.folder / "incidents", {"store-lost": TEMPLATE, "other": TEMPLATE})
    options = "-T", "path=incidents", "-T", "drills=store-lost", *OPTIONS
    log = user.log_of("inspect", "eval", "drillyard/folder", *options)

    (sample,) = log["samples"]
    path = str(folder / "store-lost.toml")
    assert sample["id"] == f"store-lost@{catalogue.hash_of(path)}-1"
    header = grade_tape(Path(sample["scores"]["grade"]["metadata"]["tape"])).trial
    assert (header.drill_hash, header.seed) == (catalogue.hash_of(path), catalogue.seed_in_suite(path, 1))
    assert "store-lost" not in json.dumps(sample["messages"])
    assert user.leftovers() == []


def test_an_unknown_drill_is_refused(user: User) -> None:
    done = user.run("inspect", "eval", "drillyard/oncall", "-T", "drills=store-lost", *OPTIONS)

    assert done.returncode != 0
    assert "there is no drill 'store-lost' in oncall" in done.stdout + done.stderr
    assert not user.home.exists()


@pytest.mark.parametrize(("suite", "level"), [("shifts", 1), ("episodes", 2)])
def test_a_generated_suite_has_its_own_tools_and_reports_its_score(user: User, suite: str, level: int) -> None:
    log = user.log_of("inspect", "eval", f"drillyard/{suite}", "-T", f"level={level}", "-T", "trials=1", *OPTIONS)

    (sample,) = log["samples"]
    score = sample["scores"]["grade"]
    assert score["value"] == grade_tape(Path(score["metadata"]["tape"])).grade.score == 0
    assert score["metadata"]["seed"] == 1_000_000
    assert sample["metadata"]["group"] == sample["id"]  # with one group per level, the standard error would be 0
    given = next(event["tools"] for event in sample["events"] if event["event"] == "model")
    assert {one["name"]: one["parameters"] for one in given} == {one.name: one.schema for one in shift_tools.TOOLS}
