"""`pd-ctl unsafe remove-failed-stores` on processes: emulated stores, with the emulated PD and with a real one."""

from __future__ import annotations

import asyncio
import json
import subprocess
from pathlib import Path

import pytest
from real_pd import executable

import drillyard
from drillyard.access import ClusterAccess, OperationContext
from drillyard.inputs.topology_file import parse_topology
from drillyard.model.topology import Role
from tests.support import lost_stores as lost

pytestmark = pytest.mark.timeout(600)


async def pd_ctl(cluster: ClusterAccess, *words: str) -> str:
    address = cluster.deployment.members_with_role(Role.PD)[0].address
    command = [str(executable("pd-ctl")), "-u", f"http://{address}", "unsafe", "remove-failed-stores", *words]
    return (await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=True)).stdout


async def lose_three_stores(cluster: ClusterAccess) -> None:
    """Kill three stores and recover. Some regions lose two replicas, and some lose all three."""
    await lost.spread(cluster)
    failed = sorted(await cluster.store_names())[:3]
    gone = await lost.keys_only_on(cluster, failed)
    async with lost.load(cluster):
        names = await lost.kill(cluster, failed)
        assert "Success!" in await pd_ctl(cluster, ",".join(map(str, failed)))
        await lost.outcome(cluster)
        stages = json.loads(await pd_ctl(cluster, "show"))
        entered = ("collect report", "force leader", "demote Failed voter", "create empty region")
        assert [stage["info"] for stage in stages] == [
            *(f"Unsafe recovery enters {stage} stage" for stage in entered),
            lost.FINISHED,
        ]
        assert await lost.read_all(cluster) == {key: None if key in gone else b"before" for key in lost.KEYS}
        await lost.write_all(cluster, b"after")
        await lost.refilled(cluster, failed)
    await lost.forget(cluster, names)


@pytest.mark.parametrize("pd", ["emulated", "real"])
def test_every_key_is_served_again(pd: str, tmp_path: Path) -> None:
    async def scenario() -> None:
        binary = str(executable("pd-server-81")) if pd == "real" else None
        topology = parse_topology("pd = 1\ntikv = 6\npd-config.lease = 30")  # a stall must not end PD's leadership
        async with (
            drillyard.cluster(home=tmp_path, topology=topology, pd_binary=binary) as made,
            OperationContext.for_home(tmp_path).open_cluster(made.name) as cluster,
        ):
            await cluster.refresh()
            await lose_three_stores(cluster)

    asyncio.run(scenario())
