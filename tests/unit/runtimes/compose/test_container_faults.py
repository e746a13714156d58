"""Tests for the Docker commands and sidecar rules that inject faults into containers."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from fake_docker import FakeDocker

from drillyard.api import Yard
from drillyard.model.deployment import Operation
from drillyard.model.links import CLIENTS, Conditions, LinkCondition
from drillyard.model.member import DeployedMember, MemberContainer
from drillyard.model.topology import Role
from drillyard.runtimes.compose.docker import Docker, DockerCommandFailed
from drillyard.runtimes.compose.links import build_rules
from drillyard.runtimes.compose.process_control import ContainerProcessControl

KILL, STOP, CONTINUE = Operation.KILL, Operation.PAUSE, Operation.RESUME


def deployment(run: str = "first", *, running: bool = True, paused: bool = False) -> Any:
    """Return a fake deployment with a single member."""
    container = MemberContainer("drill-tikv0-1", "4f8c", "pingcap/tikv:v8.5.5", run=run)
    member = DeployedMember("tikv0", Role.TIKV, running=running, paused=paused, container=container)
    return SimpleNamespace(member=lambda name: member)


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeDocker:
    fake = FakeDocker(tmp_path)
    fake.respond("*")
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
    ids=["kill", "pause", "resume", "already resumed", "over", "started again"],
)
def test_docker_command_depends_on_container_state(
    docker: FakeDocker, now: Any, operation: Operation, command: str | None
) -> None:
    runs = ContainerProcessControl(Docker(), "drill")
    run = runs.current_run(deployment().member("tikv0"))
    asyncio.run(runs.send(now, run, operation))
    assert docker.calls == ([command] if command else [])


def test_drill_fails_early_without_sidecar_image(tmp_path: Path, monkeypatch) -> None:
    docker = FakeDocker(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    docker.respond("image inspect *", out="[]")
    docker.respond("pull *", err="manifest unknown", code=1)
    with pytest.raises(DockerCommandFailed, match="python:3-alpine is not available locally and cannot be pulled"):
        asyncio.run(Yard(tmp_path / "home").drill("store-full", runtime="compose"))
    assert [call.split()[0] for call in docker.calls] == ["image", "pull"]


HOSTS = {"pd0": "172.18.0.2", "tikv0": "172.18.0.3"}


def changed(member: str, conditions: Conditions) -> list[tuple[str, str]]:
    return [
        (rule["chain"], rule["peer"]) for rule in build_rules(member, conditions, HOSTS).values() if rule["condition"]
    ]


def test_delay_is_applied_at_receiver_except_for_clients() -> None:
    slow = dict.fromkeys([("tikv0", "pd0"), ("tikv0", CLIENTS)], LinkCondition(delay_ms=50))
    assert changed("pd0", slow) == [("input", "172.18.0.3")]
    assert changed("tikv0", slow) == [("output", "")]
    assert build_rules("tikv0", {("tikv0", "pd0"): LinkCondition(loss=0.1)}, HOSTS) == {}


def test_a_cut_is_made_at_both_ends() -> None:
    cut = {("tikv0", "pd0"): LinkCondition(is_cut=True)}
    assert (changed("tikv0", cut), changed("pd0", cut)) == ([("output", "172.18.0.2")], [("input", "172.18.0.3")])


def test_members_are_matched_before_clients() -> None:
    rules = build_rules("tikv0", {(CLIENTS, "tikv0"): LinkCondition(is_cut=True)}, HOSTS).values()
    inputs = [(rule["peer"], bool(rule["condition"])) for rule in rules if rule["chain"] == "input"]
    assert inputs == [("172.18.0.2", False), ("", True)]
