"""Helpers for testing PD on a virtual cluster."""

import asyncio
import base64
from contextlib import closing

from drillyard.clients.pd import PdClient
from drillyard.model.deployment import Operation

PDS = ("pd0", "pd1", "pd2")
STORES = ("tikv0", "tikv1", "tikv2")


def coded(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


async def act(cluster, operation, *names):
    for name in names:
        await cluster.runtime.operate_member(cluster.name, name, operation)
    await cluster.refresh()


async def restart(cluster, *names):
    await act(cluster, Operation.KILL, *names)
    await act(cluster, Operation.START, *names)
    await asyncio.sleep(10)


async def ask(cluster, name, path, body=None):
    return await cluster.ask(cluster.member(name), "GET" if body is None else "POST", path, body, timeout_s=20)


async def etcd(cluster, name, method, **body):
    """Call a method on etcd's JSON gateway and return the response."""
    return (await ask(cluster, name, f"/v3/{method}", body)).json()


async def number_at(cluster, name, key):
    found = await etcd(cluster, name, "kv/range", key=coded(key))
    return int.from_bytes(base64.b64decode(found["kvs"][0]["value"]), "big")


async def leader(cluster, name="pd0"):
    answer = await ask(cluster, name, "/pd/api/v1/leader")
    return answer.json()["name"] if answer.status == 200 else None


async def timestamp(cluster, name):
    """Get a timestamp from a PD member, as (physical, logical)."""
    with closing(PdClient(name, cluster.member(name).address)) as client:
        cluster_id = (await client.members(timeout_s=5)).header.cluster_id
        return (await client.timestamps(cluster_id, 1, timeout_s=5))[0]


async def metric(cluster, name, series):
    lines = (await ask(cluster, name, "/metrics")).body.decode().splitlines()
    return next(float(line.split()[-1]) for line in lines if line.startswith(f"{series} "))


def log_of(cluster, name):
    return cluster.member(name).log_path.read_text()
