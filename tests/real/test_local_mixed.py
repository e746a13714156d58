"""Runs the runtime contract and `prove` on the local runtime, with a real PD and emulated TiKV."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
from real_pd import executable

import drillyard
from drillyard.api import Cluster, ClusterOptions, ReportOutcome, Yard
from drillyard.model.topology import Topology
from drillyard.runtimes.local.plans import Executable, Executables
from drillyard.runtimes.local.runtime import LocalRuntime
from tests.support.runtime_contract import SCENARIOS, LocalSubject, Subject, run, settled
from tests.support.waiting import until_async

ANY_ONE = "tolerates 1 PD failure and 1 TiKV failure"


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_contract(scenario: Callable[[Subject], Coroutine[Any, Any, None]], tmp_path: Path) -> None:
    executables = Executables(pd=Executable.real(executable("pd-server-81")))
    run(scenario, LocalSubject(LocalRuntime(tmp_path / "home"), executables, settled(Topology.of())))


async def may_fail(cluster: Cluster, *text: str) -> None:
    """Wait until the fault tolerance lines in the cluster status start with the given prefixes."""

    async def is_told() -> bool:
        seen = (await cluster.status()).survivability
        told = seen.text if seen is not None else ()
        return len(told) == len(text) and all(map(str.startswith, told, text))

    await until_async(is_told, timeout_s=60)


@pytest.mark.parametrize("era", ["81", "66"])
def test_fault_tolerance_is_reported_with_a_real_pd(era: str, tmp_path: Path) -> None:
    async def scenario() -> None:
        binary = str(executable(f"pd-server-{era}"))
        async with drillyard.cluster(home=tmp_path / "home", pd_binary=binary) as cluster:
            assert cluster.report is not None
            seen = cluster.report.survivability
            assert seen is not None
            assert list(seen.text) == [ANY_ONE]
            await cluster.kill("tikv1")
            regions = "without tikv0 or tikv2, region"  # may be plural, since a real PD splits the first region
            await may_fail(cluster, "tolerates 1 PD failure", f"tolerates no TiKV failure: tikv1 is down; {regions}")
            await cluster.start("tikv1")
            await may_fail(cluster, ANY_ONE)
            follower = next(name for name in ("pd0", "pd1") if name != cluster.report.pd_leader)
            await cluster.kill(follower)
            await may_fail(cluster, f"tolerates no PD failure: {follower} is down", "tolerates 1 TiKV failure")

    asyncio.run(scenario())


@pytest.mark.parametrize("era", ["81", "66"])
def test_all_checks_pass_and_down_leaves_nothing(era: str, tmp_path: Path) -> None:
    wanted = ClusterOptions(pd_binary=str(executable(f"pd-server-{era}")))
    proof = asyncio.run(Yard(tmp_path / "home").prove(wanted))
    assert proof.report.is_ready, proof.report.trouble
    assert proof.ending is ReportOutcome.OK, proof
    assert "real PD" in proof.report.proven
