"""Faults recognise the run of a container or pod that they were injected into."""

from pathlib import Path

import pytest

from drillyard.faults.fault import IS_REPAIR
from drillyard.model.deployment import Deployment
from drillyard.model.member import DeployedMember, MemberContainer
from drillyard.model.topology import Role, Topology
from drillyard.runtimes.containers import container_run, container_run_state
from drillyard.runtimes.contract import RunState


@pytest.mark.parametrize(
    ("changes", "state"),
    [({}, RunState.PAUSED), ({IS_REPAIR: False}, RunState.PAUSED), ({"run": "earlier"}, RunState.OVER)],
)
def test_only_a_restart_ends_a_paused_run(changes, state):
    container = MemberContainer("store", "id", "image", run="current")
    member = DeployedMember("tikv0", Role.TIKV, running=True, paused=True, container=container)
    deployment = Deployment("default", "compose", frozenset(), Path(), Topology.of(1, 1), (member,), None, None)
    assert container_run_state(deployment, {**container_run(member), **changes}) is state
