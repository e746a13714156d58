"""The etcd keys under which PD stores its own data.

Key names and value formats match the real PD, because tools and clients read some of these keys directly.
"""

from __future__ import annotations

from functools import lru_cache

NO_KEYSPACE = 0xFFFFFFFF  # keyspace id for clients that do not use keyspaces
MAX_KEYSPACES = 1 << 24
TIDB_KEYSPACES = b"/keyspaces/tidb/"
TTL_CONFIG_PREFIX = b"/config/ttl/"  # prefix for temporary settings, set with `ttlSecond`
RESOURCE_GROUPS = b"resource_group/settings/"
# (key, value). The value is a serialised resource_manager.ResourceGroup with medium priority and no limit.
DEFAULT_RESOURCE_GROUP = (
    RESOURCE_GROUPS + b"default",
    b"\n\x07default\x10\x01\x1a\x15\n\x13\n\x11\x08\xff\xff\xff\xff\x07\x10" + b"\xff" * 9 + b"\x01(\x08",
)

RESOURCE_CONTROLLER = (  # (key, value). Clients use these costs to compute their request unit consumption.
    b"resource_group/controller",
    b'{"degraded-mode-wait-duration":"0s","ltb-max-wait-duration":"30s","request-unit":{"read-base-cost":0.125,'
    b'"read-per-batch-base-cost":0.5,"read-cost-per-byte":0.0000152587890625,"write-base-cost":1,'
    b'"write-per-batch-base-cost":1,"write-cost-per-byte":0.0009765625,"read-cpu-ms-cost":0.3333333333333333},'
    b'"enable-controller-trace-log":"false"}',
)


CLUSTER_ID = b"/pd/cluster_id"


def root(cluster_id: int) -> str:
    return f"/pd/{cluster_id}"


def alloc_id(cluster_id: int) -> bytes:
    """Return the key that holds the highest id that may have been allocated."""
    return f"{root(cluster_id)}/alloc_id".encode()


def timestamp(cluster_id: int) -> bytes:
    """Return the key that holds the upper bound for timestamps, in nanoseconds."""
    return f"{root(cluster_id)}/timestamp".encode()


def bootstrap_time(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/raft/status/raft_bootstrap_time".encode()


@lru_cache(maxsize=256)
def store(cluster_id: int, store_id: int) -> bytes:
    return stores(cluster_id) + b"%020d" % store_id


def leader(cluster_id: int) -> bytes:
    """Return the key that holds the PD leader, as a serialised pdpb.Member."""
    return f"{root(cluster_id)}/leader".encode()


def cluster(cluster_id: int) -> bytes:
    """Return the key that holds the cluster metadata, as a serialised metapb.Cluster."""
    return f"{root(cluster_id)}/raft".encode()


def stores(cluster_id: int) -> bytes:
    """Return the key prefix for store metadata. Each key ends in a 20-digit store id and holds a metapb.Store."""
    return f"{root(cluster_id)}/raft/s/".encode()


def external_timestamp(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/raft/external_timestamp".encode()


def recovering_mark(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/cluster/markers/snapshot-recovering".encode()


def keyspaces(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/keyspaces/meta/".encode()


def keyspace(cluster_id: int, keyspace_id: int) -> bytes:
    return keyspaces(cluster_id) + f"{keyspace_id:08d}".encode()


def keyspace_id(cluster_id: int, name: str) -> bytes:
    return f"{root(cluster_id)}/keyspaces/id/{name}".encode()


# ---- garbage collection (NO_KEYSPACE selects the keys shared by all keyspaces without their own GC) ----


def gc_safe_point(cluster_id: int, keyspace_id: int) -> bytes:
    if keyspace_id == NO_KEYSPACE:
        return f"{root(cluster_id)}/gc/safe_point".encode()
    return f"{root(cluster_id)}/keyspaces/gc_safe_point/{keyspace_id:08d}".encode()


def txn_safe_point(keyspace_id: int) -> bytes:
    return f"{_tidb_prefix(keyspace_id)}/store/gcworker/saved_safe_point".encode()


def min_start_ts(keyspace_id: int) -> bytes:
    """Return the key prefix where older TiDB versions record the start timestamp of their oldest transaction."""
    return f"{_tidb_prefix(keyspace_id)}/server/minstartts/".encode()


def barriers(cluster_id: int, keyspace_id: int) -> bytes:
    if keyspace_id == NO_KEYSPACE:
        return f"{root(cluster_id)}/gc/safe_point/service/".encode()
    return f"{root(cluster_id)}/keyspaces/service_safe_point/{keyspace_id:08d}/".encode()


def global_barriers(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/gc/global_gc_barriers/".encode()


def _tidb_prefix(keyspace_id: int) -> str:
    return "/tidb" if keyspace_id == NO_KEYSPACE else f"/keyspaces/tidb/{keyspace_id}/tidb"
