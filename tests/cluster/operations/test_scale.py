"""Tests that `scale` adds and removes member processes under load without losing acknowledged writes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import drillyard
from drillyard.api import ClusterOptions, Yard
from tests.support.scaling import PATIENCE_S, loaded, names, scaled


def data_of(home: Path) -> list[str]:
    return sorted(path.name for path in home.glob("deployments/sized/data/*") if path.is_dir())


def test_a_cluster_grows_and_shrinks_under_load_and_keeps_its_data(tmp_path: Path) -> None:
    async def run() -> None:
        async with drillyard.cluster("sized", home=tmp_path, pd=1, tikv=1, timeout_s=PATIENCE_S) as cluster:
            async with loaded(cluster):
                report = await scaled(cluster, pd=3, tikv=3)
                assert await names(cluster) == ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"]
                assert report.survivability is not None
                assert report.survivability.tikv.may_fail == report.survivability.pd.may_fail == 1, "three replicas"
                report = await scaled(cluster, pd=1, tikv=1)
                assert await names(cluster) == ["pd0", "tikv0"]
                assert data_of(tmp_path) == ["pd0", "tikv0"]
            await cluster.down()
            report = await Yard(tmp_path).up(ClusterOptions(pd=1, tikv=2, timeout_s=PATIENCE_S), "sized")
            assert report.is_ready, report.trouble
            assert await names(cluster) == ["pd0", "tikv0", "tikv1"], "`up` can scale out a stopped cluster"

    asyncio.run(run())
