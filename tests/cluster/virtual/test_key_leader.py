"""`leader_of` returns the store that serves a key now, even while PD's record is out of date."""

import pytest

from drillyard.errors import Misuse, NotServed
from drillyard.model.deployment import Operation
from drillyard.operations.key_leader import find_leader

both_apis = pytest.mark.parametrize("transactional", [False, True])


@both_apis
@pytest.mark.parametrize("operation", [Operation.KILL, Operation.PAUSE])
def test_the_result_follows_a_failover(virtual_cluster, operation, transactional):
    async def steps(cluster):
        leader = await find_leader(cluster, b"cart", 30, transactional=transactional)
        (region,) = await cluster.pd.regions(10)
        assert leader == (await cluster.store_names())[region["leader"]["store_id"]]
        await cluster.runtime.operate_member(cluster.name, leader, operation)
        successor = await find_leader(cluster, b"cart", 30, transactional=transactional)
        assert successor in {"tikv0", "tikv1", "tikv2"} - {leader}

    virtual_cluster(steps)


@both_apis
def test_a_region_without_quorum_has_no_leader(virtual_cluster, transactional):
    async def steps(cluster):
        leader = await find_leader(cluster, b"cart", 30)
        for member in (leader, "tikv1" if leader == "tikv0" else "tikv0"):
            await cluster.runtime.operate_member(cluster.name, member, Operation.KILL)
        with pytest.raises(NotServed, match="found no leader for the key within 5 s"):
            await find_leader(cluster, b"cart", 5, transactional=transactional)
        with pytest.raises(Misuse, match="the key must be bytes, not str"):
            await find_leader(cluster, "cart", 5)

    virtual_cluster(steps)
