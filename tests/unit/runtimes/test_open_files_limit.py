"""Commands that connect to many members raise the limit of open files, which starts at 256 on macOS."""

import resource
import time

import pytest

from drillyard.model.member import EMULATED, DeployedMember
from drillyard.model.observation import ExpectedCluster
from drillyard.model.topology import Role
from drillyard.probes.prober import Prober
from drillyard.runtimes.attached.runtime import AttachedRuntime
from drillyard.runtimes.home import Home
from drillyard.runtimes.kubernetes.adopted import AdoptedCluster


@pytest.fixture
def soft_limit(monkeypatch):
    limits = [(256, 10_240)]
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", lambda _, wanted: limits.append(wanted))
    return lambda: limits[-1][0]


def test_attaching_raises_the_limit(soft_limit, tmp_path):
    AttachedRuntime(Home(tmp_path))
    assert soft_limit() == 10_240


def test_an_adopted_cluster_raises_the_limit(soft_limit):
    AdoptedCluster(api=None)
    assert soft_limit() == 10_240


@pytest.mark.parametrize(("count", "expected"), [(6, 256), (100, 10_240)])
def test_probing_raises_the_limit_only_for_a_large_cluster(soft_limit, count, expected):
    addresses = {"client": "127.0.0.1:1", "status": "127.0.0.1:1"}  # never connected to
    roles = [Role.PD, *[Role.TIKV] * (count - 1)]
    members = tuple(DeployedMember(f"m{n}", role, EMULATED, addresses=addresses) for n, role in enumerate(roles))
    Prober(ExpectedCluster(members), time.time, b"")
    assert soft_limit() == expected
