"""Tests for choosing a stopped member's log while the pod status lags behind its containers."""

import asyncio
from types import SimpleNamespace

import pytest

from drillyard.model.member import EndedBy
from drillyard.model.topology import Topology
from drillyard.runtimes.kubernetes import pod_logs
from drillyard.runtimes.kubernetes.records import hold_annotation

ENDED, RUNS = {"terminated": {"exitCode": 137}}, {"running": {}}


@pytest.mark.parametrize(
    ("status", "is_restarted"),
    [
        ({"containerID": "a", "state": ENDED}, False),
        ({"containerID": "a", "state": ENDED}, True),
        ({"containerID": "b", "state": RUNS}, True),
        ({"containerID": "b", "state": RUNS, "lastState": ENDED}, True),
    ],
)
def test_stopped_member_shows_log_of_last_run(status, is_restarted):
    async def get(kind, name):
        metadata = {"name": name, "annotations": hold_annotation("a", EndedBy.KILL, 1.0)}
        return {"metadata": metadata, "status": {"containerStatuses": [{"name": "tikv", **status}]}}

    async def log(pod, container, lines, *, is_previous):
        return b"last words\n" if is_previous == is_restarted else b""

    place = SimpleNamespace(context="c", namespace="n")
    plan = SimpleNamespace(pods={"tikv0": "tikv-0"}, topology=Topology.of(), place=place)
    namespace = SimpleNamespace(plan=plan, api=SimpleNamespace(get=get, log=log))
    tail = asyncio.run(pod_logs.tail(namespace, "tikv0", 9, of_end=False))
    assert tail.lines == ("last words",)
