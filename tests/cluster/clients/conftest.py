"""Fixtures for third-party client tests. Files whose client is unavailable on this platform are not collected."""

from __future__ import annotations

import importlib.util

import pytest

from tests.support.client_cluster import ClientCluster

# tikv-client is a compiled extension that supports only a few platforms. tikv-python runs everywhere.
collect_ignore = (
    []
    if importlib.util.find_spec("tikv_client")
    else ["test_load.py", "test_tikv_client.py", "test_tikv_client_txn.py", "test_txn_client_and_official.py"]
)


@pytest.fixture(scope="module")
def cluster(shared_cluster: ClientCluster) -> ClientCluster:
    return shared_cluster
