"""Tests that Drillyard's transactional client and the official client can read each other's writes."""

from __future__ import annotations

import os
import subprocess
import sys

from test_txn_client import played, read, written

from drillyard.clients.txn import TxnClient
from tests.support.client_cluster import ClientCluster


def test_both_clients_read_each_other(cluster: ClientCluster) -> None:
    played(cluster, lambda client: written(client, ours="from us", both="1"))
    program = """
import asyncio, os, sys
from tikv_client import asynchronous
async def main():
    client = await asynchronous.TransactionClient.connect(sys.argv[1].split(","))
    transaction = await client.begin(pessimistic=True)
    assert await transaction.get_for_update(b"ours") == b"from us"
    await transaction.put(b"both", await transaction.get(b"both") + b"2")
    await transaction.put(b"theirs", b"from them")
    await transaction.commit()
asyncio.run(main())
os._exit(0)
"""
    subprocess.run(
        [sys.executable, "-c", program, ",".join(cluster.pd_endpoints)], check=True, timeout=60, env=os.environ
    )

    async def case(client: TxnClient) -> None:
        assert await read(client, "ours", "theirs", "both") == {"ours": "from us", "theirs": "from them", "both": "12"}

    played(cluster, case)
