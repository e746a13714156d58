"""Tests that a wrong `--operator` is rejected before a trial starts, with the likely fix."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from drillyard.errors import Misuse
from drillyard.operators.examples import read_example_agent
from drillyard.operators.external.scripts import find_script
from drillyard.operators.registry import create_operator
from tests.support.program_run import EXAMPLES


@pytest.mark.parametrize(
    ("name", "fix"),
    [
        ("exprt", "did you mean expert?"),
        ("zzz", "choose from: rules,"),
        ("", "choose from: rules,"),
        ("python3 agent.py", "'exec:python3 agent.py'"),
        ("agent.py --fast", "'exec:python3 agent.py --fast'"),
        ("./agent", "as in exec:./agent"),
        ("exec python3 agent.py", "'exec:python3 agent.py'"),
        ("exce:python3 agent.py", "'exec:python3 agent.py'"),
        ("exec:sh agnet.sh", "did you mean agent.sh?"),
        ("exec:sh -e missing/x.sh", "drillyard render agent"),
        ("exec:sh folder.sh", "relative to the current folder"),
        pytest.param(f"exec:sh {'x' * 5000}.sh", "relative to the current folder", id="very-long-name"),
    ],
)
def test_the_error_gives_the_fix(name: str, fix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "agent.sh").touch()
    (tmp_path / "folder.sh").mkdir()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(Misuse) as refused:
        create_operator(name, 1, tmp_path, print)
    assert fix in refused.value.fix


@pytest.mark.parametrize(
    ("command", "script"),
    [
        ("python3 a.py out.py", "a.py"),
        ("/venv/bin/python3.12 -u -P a.py", "a.py"),
        ("env KEY=b.py python3 a.py", "a.py"),
        ("uv run python a.py", "a.py"),
        ("bash -eu a.sh", "a.sh"),
        ("java -jar a.jar", "a.jar"),
        ("go run a.go", "a.go"),
        ("python3 -m agent a.py", None),
        ("sh -c 'cd there && python3 a.py'", None),
        ("uv run --directory there a.py", None),
        ("docker run image python3 a.py", None),
        ("./agent --write a.py", None),
        ("python3", None),
    ],
)
def test_only_a_script_that_is_certain_to_be_read_is_checked(command: str, script: str | None) -> None:
    assert find_script(shlex.split(command)) == script


@pytest.mark.parametrize(("name", "file"), [("on-call", "on_call.py"), ("llm", "agent.py")])
def test_the_package_has_the_example_agents(name: str, file: str) -> None:
    assert read_example_agent(name) == (EXAMPLES / file).read_text()
