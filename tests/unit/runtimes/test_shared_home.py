"""Tests for races between two programs that share a Drillyard home directory."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from drillyard.drills.run import create_tape_directory
from drillyard.errors import Busy, Misuse
from drillyard.model.deployment import StopReport
from drillyard.model.topology import Topology
from drillyard.operators import human
from drillyard.runtimes import owners
from drillyard.runtimes.home import Home, remove_data
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.system import locks


def test_the_wait_for_a_lock_has_a_deadline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "LOCK_TIMEOUT_S", 0.05)
    with Home(tmp_path).planning_lock(), pytest.raises(Busy, match=r"ports\.lock"):
        asyncio.run(LocalRuntime(tmp_path).plan())


def test_a_deployment_of_another_program_is_not_taken_over(tmp_path: Path) -> None:
    asyncio.run(LocalRuntime(tmp_path).plan(name="a"))
    with pytest.raises(Busy), Home(tmp_path).own_cluster("a"):
        pass


def test_old_owner_does_not_release_new_owner_of_same_name(tmp_path: Path) -> None:
    home = Home(tmp_path)
    with home.own_cluster("a"):
        remove_data(home.directory("a"), StopReport("a", (), ()))
        second = owners.Ownership(home.directory("a"))
        assert not home.is_owned("a")
    assert second.is_valid
    second.release()


def test_reused_cluster_is_no_longer_an_orphan(tmp_path: Path) -> None:
    home = Home(tmp_path)
    plan = asyncio.run(LocalRuntime(home).plan(name="a"))
    (plan.directory / owners.FILE).touch()
    home.clear_dead_owner("a")
    assert home.orphans() == ()
    assert home.cluster_names() == ("a",)


def test_a_plan_that_another_command_has_changed_is_not_started(tmp_path: Path) -> None:
    runtime = LocalRuntime(tmp_path)
    first = asyncio.run(runtime.plan(Topology.of(1, 1)))
    asyncio.run(LocalRuntime(tmp_path).plan(Topology.of(1, 3)))
    with pytest.raises(Busy, match="changed the plan"):
        asyncio.run(runtime.start(first))


def test_trials_that_begin_together_get_folders_of_their_own(tmp_path: Path) -> None:
    assert len({create_tape_directory(tmp_path) for _ in range(3)}) == 3


def test_session_is_found_by_cluster_name(tmp_path: Path) -> None:
    first, _ = (human._write_session_file(tmp_path, name, f"desk of {name}", {}) for name in "ab")
    assert human.find_session_url(tmp_path, "a") == "desk of a"
    with pytest.raises(Misuse, match="--name"):
        human.find_session_url(tmp_path)
    first.unlink()
    assert human.find_session_url(tmp_path) == "desk of b"
