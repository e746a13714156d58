"""Runs the GitHub Action's scripts with Node.js, in the environment that a runner gives them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
import yaml

pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).parents[2]
ACTION = yaml.safe_load((ROOT / "action.yml").read_text())
NODE = shutil.which("node") or "node"

Done = subprocess.CompletedProcess[str]


class Job:
    """A job that uses the action once. Jobs with the same `temp` share Drillyard's installation and home directory."""

    def __init__(self, directory: Path, temp: Path) -> None:
        self.directory = directory
        self.files = {name: directory / name for name in ("GITHUB_ENV", "GITHUB_OUTPUT", "GITHUB_PATH", "GITHUB_STATE")}
        for file in self.files.values():
            file.touch()
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("DRILLYARD_")}
        self.environment = inherited | {name: str(file) for name, file in self.files.items()}
        self.environment["RUNNER_TEMP"] = str(temp)

    def recorded(self, file: str) -> dict[str, str]:
        return {
            name: value for name, _, value in re.findall(r"(?s)(\S+)<<(\S+)\n(.*?)\n\2\n", self.files[file].read_text())
        }

    def start(self, **inputs: str) -> Done:
        assert inputs.keys() <= ACTION["inputs"].keys()
        values = {name: about.get("default", "") for name, about in ACTION["inputs"].items()} | inputs
        variables = {f"INPUT_{name.upper()}": value for name, value in values.items()}
        return self._run([NODE, str(ROOT / ACTION["runs"]["main"])], variables)

    def shell(self, script: str, **variables: str) -> Done:
        path = os.pathsep.join([*self.files["GITHUB_PATH"].read_text().splitlines(), self.environment["PATH"]])
        return self._run(["bash", "-e", "-c", script], self.recorded("GITHUB_ENV") | {"PATH": path} | variables)

    def end(self) -> Done:
        state = {f"STATE_{name}": value for name, value in self.recorded("GITHUB_STATE").items()}
        return self._run([NODE, str(ROOT / ACTION["runs"]["post"])], state)

    def _run(self, command: list[str], variables: dict[str, str]) -> Done:
        environment = self.environment | variables
        return subprocess.run(
            command, cwd=self.directory, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )


@pytest.fixture(scope="module")
def temp(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("runner-temp")


@pytest.fixture
def job(tmp_path: Path, temp: Path) -> Iterator[Job]:
    """Yield a job, and check that its end leaves no process and only the evidence."""
    job = Job(tmp_path, temp)
    yield job
    assert_passed(job.end())
    assert {path.name for path in temp.glob("drillyard/home/deployments/*/*")} <= {"evidence"}
    assert [one for one in psutil.process_iter(["cmdline"]) if str(temp) in " ".join(one.info["cmdline"] or ())] == []


def assert_passed(done: Done) -> None:
    assert done.returncode == 0, done.stdout


def test_the_self_test_of_the_workflow_passes_and_the_python_of_the_job_is_untouched(job: Job) -> None:
    steps = yaml.safe_load((ROOT / ".github" / "workflows" / "ci.yml").read_text())["jobs"]["action"]["steps"]
    at = next(at for at, step in enumerate(steps) if step.get("uses") == "./")
    job.environment["PIP_TARGET"] = str(job.directory / "packages")
    assert_passed(job.start(**{name: str(value) for name, value in steps[at]["with"].items()}))

    outputs, exported = job.recorded("GITHUB_OUTPUT"), job.recorded("GITHUB_ENV")
    assert outputs.keys() == ACTION["outputs"].keys()
    assert exported.keys() == {"PD_ENDPOINTS", "PD_URL", "DRILLYARD_CLUSTER", "DRILLYARD_HOME"}
    assert re.fullmatch(r"127\.0\.0\.1:\d+(,127\.0\.0\.1:\d+){2}", exported["PD_ENDPOINTS"])
    assert exported["PD_URL"] == outputs["pd-url"] == f"http://{exported['PD_ENDPOINTS'].split(',')[0]}"
    assert exported["DRILLYARD_CLUSTER"] == outputs["name"]
    (commands,) = job.files["GITHUB_PATH"].read_text().splitlines()
    assert [path.name for path in Path(commands).iterdir()] == ["drillyard"]
    assert not (job.directory / "packages").exists()

    assert_passed(job.shell(steps[at + 1]["run"], ENDPOINTS_OUTPUT=outputs["pd-endpoints"]))
    assert_passed(job.shell(steps[at + 2]["run"]))
    assert any(Path(outputs["evidence"]).rglob("*.html"))


def test_a_cluster_that_fails_to_start_leaves_evidence(job: Job) -> None:
    (job.directory / "my cluster.toml").write_text('[tikv-config]\nstorage.block-cache.capacity = "256 megs"\n')
    done = job.start(topology="my cluster.toml")
    assert done.returncode == 1
    assert "::error::the cluster did not start" in done.stdout
    assert any(Path(job.recorded("GITHUB_OUTPUT")["evidence"]).iterdir()), done.stdout
    assert "PD_ENDPOINTS" not in job.recorded("GITHUB_ENV")


def test_an_input_is_not_read_by_a_shell(job: Job) -> None:
    done = job.start(profile="$(touch expanded)")
    assert done.returncode == 1
    assert "$(touch expanded)" in done.stdout
    assert not (job.directory / "expanded").exists()


def test_an_existing_cluster_is_neither_used_nor_deleted(job: Job) -> None:
    job.environment["DRILLYARD_HOME"] = str(job.directory / "home")
    (existing := job.directory / "home" / "deployments" / "mine" / "data").mkdir(parents=True)
    assert "::error::cluster mine already exists" in job.start(name="mine").stdout
    assert_passed(job.end())
    assert existing.exists()


@pytest.mark.parametrize(
    ("inputs", "error"),
    [
        ({"name": "My cluster"}, "is not a valid cluster name"),
        ({"relays": "yes"}, "use true or false"),
        ({"python": "no-such-python"}, "no-such-python is not Python 3.11 to 3.14"),
    ],
)
def test_an_invalid_input_is_reported(tmp_path: Path, inputs: dict[str, str], error: str) -> None:
    job = Job(tmp_path, tmp_path)
    done = job.start(**inputs)
    assert done.returncode == 1
    assert re.fullmatch(f"::error::.*{re.escape(error)}.*\n", done.stdout)
    assert_passed(job.end())


def test_every_input_but_python_is_passed_to_up_and_is_one_of_its_options(tmp_path: Path) -> None:
    stand_in = tmp_path / "drillyard" / "bin" / "drillyard"
    stand_in.parent.mkdir(parents=True)
    stand_in.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\nexit 1\n')
    stand_in.chmod(0o755)
    names = ACTION["inputs"].keys() - {"python"}
    passed = Job(tmp_path, tmp_path).start(**dict.fromkeys(names, "true")).stdout.splitlines()[1:-1]
    assert sorted(passed) == sorted("--relays" if name == "relays" else f"--{name}=true" for name in names)
    usage = subprocess.check_output([sys.executable, "-m", "drillyard", "up", "--help"], text=True)
    assert names <= set(re.findall(r"--([a-z-]+)", usage))
