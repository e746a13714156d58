"""Clusters for other people's clients. A file for a client that this machine cannot have is not collected."""

from __future__ import annotations

import importlib.util

import pytest

from tests.support.client_cluster import ClientCluster

# tikv-client is a compiled extension for few machines; tikv-python runs everywhere.
collect_ignore = (
    []
    if importlib.util.find_spec("tikv_client")
    else ["test_load.py", "test_tikv_client.py", "test_tikv_client_txn.py", "test_txn_client_and_official.py"]
)


@pytest.fixture(scope="module")
def cluster(shared_cluster: ClientCluster) -> ClientCluster:
    return shared_cluster
