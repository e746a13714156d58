"""Tests that common mistakes on the command line exit with code 2 and get their likely fix."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.support.shell import Shell


@pytest.mark.parametrize(
    ("line", "fix"),
    [
        ("stauts", "did you mean `drillyard status`?"),
        ("fly", "see drillyard --help"),
        ("help drill run", "did you mean `drillyard drill run --help`?"),
        ("heal --all", "did you mean `drillyard fault heal --all`?"),
        ("store-lost", "did you mean `drillyard drill run store-lost`?"),
        ("drill store-lost --seed 1", "did you mean `drillyard drill run store-lost --seed 1`?"),
        ("drill rnu store-lost", "did you mean `drillyard drill run store-lost`?"),
        ("campaign mine.toml", "did you mean `drillyard campaign run mine.toml`?"),
        ("fault latency tikv1", "did you mean `drillyard fault add latency tikv1`?"),
        ("fault add latncy tikv1", "did you mean latency?"),
        ("act evict-leader", "did you mean evict-leaders?"),
        ("act evict-leader tikv0", "did you mean evict-leaders?"),
        ("drill list --suite oncal", "did you mean oncall?"),
        ("render agent oncall", "did you mean on-call?"),
        ("drill run store-lost --operator 'python3 agent.py'", "'exec:python3 agent.py'"),
        ("drill run store-lost --operator exec:python3 agent.py", "quote the operator's whole command"),
        ("drill run store-lost --operator 'exec:python3 /nowhere/agent.py'", "drillyard render agent"),
    ],
)
def test_a_mistake_gets_its_fix(drillyard: Shell, line: str, fix: str) -> None:
    ran = drillyard(*shlex.split(line))
    assert ran.code == 2
    assert fix in ran.err.partition("fix: ")[2]


def test_a_suggestion_is_also_given_as_json(drillyard: Shell) -> None:
    assert drillyard("stauts", "--json").document["error"]["mend"] == "did you mean `drillyard status --json`?"


@pytest.mark.parametrize(
    "command",
    ["up", "render compose", "render kubernetes", "render tidb-operator", "render tiup", "drill run store-lost"],
)
def test_a_misplaced_topology_key_is_rejected(drillyard: Shell, tmp_path: Path, command: str) -> None:
    (path := tmp_path / "misplaced.toml").write_text("[pd-config]\nreplication.max-replicas = 5\n\ntikv = 5\n")
    ran = drillyard(*command.split(), "--topology", str(path))
    assert ran.code == 2
    assert "move `tikv` above" in ran.err
