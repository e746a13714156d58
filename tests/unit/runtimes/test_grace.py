"""Tests that `down` gives a real PD enough time to shut down without a quorum."""

from __future__ import annotations

from pathlib import Path

import pytest

from drillyard.model.member import REAL
from drillyard.model.topology import PURPOSES, Role, Topology
from drillyard.runtimes import containers
from drillyard.runtimes.local import plans

WITHOUT_QUORUM_S = 44  # four etcd request timeouts, plus releasing the lease and closing the listeners


def saved(directory: Path, pd: plans.Executable) -> plans.Plan:
    asked = Topology.of()
    keys = [(member.name, purpose) for member in asked.members for purpose in PURPOSES[member.role]]
    topology = asked.settle({key: 4000 + index for index, key in enumerate(keys)})
    plan = plans.Plan("a", directory, asked, topology, plans.Executables(pd=pd))
    plans.save(plan)
    return plan


def test_real_pd_has_time_to_exit_without_quorum(tmp_path: Path) -> None:
    plan = saved(tmp_path, plans.Executable(REAL, ("pd-server",)))
    assert plan.grace_s(plan.topology.member("pd0")) > WITHOUT_QUORUM_S
    assert containers.GRACE_S[Role.PD] > WITHOUT_QUORUM_S


@pytest.mark.parametrize(("pd", "both_s"), [(plans.Executable(), 30), (plans.Executable(REAL, ("pd-server",)), 60)])
def test_a_stop_waits_for_the_stores_and_then_for_pd(tmp_path: Path, pd: plans.Executable, both_s: int) -> None:
    saved(tmp_path, pd)
    assert plans.longest_stop_s(tmp_path) == both_s


def test_a_stop_without_a_plan_waits_as_for_a_real_pd(tmp_path: Path) -> None:
    assert plans.longest_stop_s(tmp_path) == 60
