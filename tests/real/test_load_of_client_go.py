"""Tests the client-go load generator used by `./yard bench`."""

from __future__ import annotations

from bench.deployment import pd_addresses, running_cluster
from bench.load import Client
from tests.support.load_actions import check_a_call_that_fails, check_every_action


def test_the_load_of_client_go() -> None:
    with running_cluster() as deployment:
        endpoints = pd_addresses(deployment.members())
        check_every_action(Client.BATCH, endpoints)
        check_a_call_that_fails(Client.BATCH, endpoints)
