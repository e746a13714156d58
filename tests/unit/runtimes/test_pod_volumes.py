"""Tests for finding out whether pods can write to their volumes."""

import asyncio
from types import SimpleNamespace

import pytest

from drillyard.errors import MissingPermission
from drillyard.model.topology import Topology
from drillyard.runtimes.kubernetes.api import KubernetesRefused
from drillyard.runtimes.kubernetes.volumes import probe_write_access


@pytest.mark.parametrize("refusal", [KubernetesRefused("HTTP 400"), MissingPermission("cannot open a stream")])
def test_a_healthy_pd_proves_write_access_where_exec_is_forbidden(refusal):
    health = ["healthy", "starting"]

    async def deployment():
        pd = SimpleNamespace(running=True, pending=None, container=SimpleNamespace(health=health.pop()))
        return SimpleNamespace(member=lambda name: pd)

    async def run(*words):
        raise refusal

    plan = SimpleNamespace(topology=Topology.of(), pods={"pd0": "pd-0"})
    namespace = SimpleNamespace(plan=plan, deployment=deployment, api=SimpleNamespace(run=run))
    assert asyncio.run(probe_write_access(namespace, 30)) is True
