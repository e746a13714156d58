"""Faults of members that are containers: by which commands of Docker, and which kinds there are not."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from fake_docker import FakeDocker

from drillyard.faces.api import Yard
from drillyard.faults.fault import FaultRefused
from drillyard.model.deployment import Operation
from drillyard.model.member import DeployedMember, MemberContainer
from drillyard.model.topology import Role
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.runs import ContainerRuns

KILL, STOP, CONTINUE = Operation.KILL, Operation.PAUSE, Operation.RESUME


def deployment(run: str = "first", *, running: bool = True, paused: bool = False) -> Any:
    """A look at one member."""
    container = MemberContainer("drill-tikv0-1", "4f8c", "pingcap/tikv:v8.5.5", run=run)
    member = DeployedMember("tikv0", Role.TIKV, running=running, paused=paused, container=container)
    return SimpleNamespace(member=lambda name: member)


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeDocker:
    fake = FakeDocker(tmp_path)
    fake.says("*")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return fake


@pytest.mark.parametrize(
    ("now", "operation", "command"),
    [
        (deployment(), KILL, "kill drill-tikv0-1"),
        (deployment(), STOP, "pause drill-tikv0-1"),
        (deployment(paused=True), CONTINUE, "unpause drill-tikv0-1"),
        (deployment(), CONTINUE, None),
        (deployment(running=False), KILL, None),
        (deployment("second"), KILL, None),
    ],
    ids=["kill", "pause", "go on", "went on already", "over", "started again"],
)
def test_docker_is_told_what_the_run_needs(
    docker: FakeDocker, now: Any, operation: Operation, command: str | None
) -> None:
    runs = ContainerRuns(Docker())
    run = runs.of(deployment().member("tikv0"))
    asyncio.run(runs.send(now, run, operation))
    assert docker.calls == ([command] if command else [])


def test_a_drill_that_containers_cannot_have_is_refused_at_once(docker: FakeDocker, tmp_path: Path) -> None:
    drill = tmp_path / "cut-off.toml"
    drill.write_text("""
title = "A store is cut off"
truth = { causes = ["killed"], members = ["tikv0"] }
faults = [{ at_s = 1, kind = "cut", target = "tikv0" }]
limits = { diagnose_s = 1, restore_s = 1, stays_s = 1 }
solution = []
""")
    with pytest.raises(FaultRefused, match="tikv0 cannot have its links cut or slowed, which the fault cut needs"):
        asyncio.run(Yard(tmp_path / "home").drill(str(drill), runtime="compose"))
    assert docker.calls == []
