"""Tests the tikv-client load generator used by `./yard bench`."""

from __future__ import annotations

from bench.load import Client
from tests.support.client_cluster import ClientCluster
from tests.support.load_actions import check_a_call_that_fails, check_every_action


def test_the_load_of_tikv_client(cluster: ClientCluster) -> None:
    check_every_action(Client.UNARY, cluster.pd_endpoints)
    check_a_call_that_fails(Client.UNARY, cluster.pd_endpoints)
