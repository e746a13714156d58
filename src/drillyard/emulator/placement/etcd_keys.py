"""PURE: where PD keeps its own things in etcd's keys, and how they are written there: names and forms of the real PD.

Tools and clients read some of these keys themselves.
"""

from __future__ import annotations

NO_KEYSPACE = 0xFFFFFFFF  # for clients that use none
MOST_KEYSPACES = 1 << 24
TIDB_KEYSPACES = b"/keyspaces/tidb/"
TEMPORARY = b"/config/ttl/"  # settings that were given with `ttlSecond`
RESOURCE_GROUPS = b"resource_group/settings/"
DEFAULT_RESOURCE_GROUP = (  # and its value: a resource_manager.ResourceGroup of the middle priority, without a limit
    RESOURCE_GROUPS + b"default",
    b"\n\x07default\x10\x01\x1a\x15\n\x13\n\x11\x08\xff\xff\xff\xff\x07\x10" + b"\xff" * 9 + b"\x01(\x08",
)

RESOURCE_CONTROLLER = (  # and what clients who count their use reckon with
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
    """The highest id that may have been given away."""
    return f"{root(cluster_id)}/alloc_id".encode()


def timestamp(cluster_id: int) -> bytes:
    """The bound of timestamps, in nanoseconds."""
    return f"{root(cluster_id)}/timestamp".encode()


def bootstrap_time(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/raft/status/raft_bootstrap_time".encode()


def store(cluster_id: int, store_id: int) -> bytes:
    return stores(cluster_id) + b"%020d" % store_id


def leader(cluster_id: int) -> bytes:
    """A pdpb.Member."""
    return f"{root(cluster_id)}/leader".encode()


def cluster(cluster_id: int) -> bytes:
    """A metapb.Cluster."""
    return f"{root(cluster_id)}/raft".encode()


def stores(cluster_id: int) -> bytes:
    """A metapb.Store for each, under its number of twenty digits."""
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


# ---- garbage collection, of a keyspace that manages its own or of all others together ----


def gc_safe_point(cluster_id: int, keyspace_id: int) -> bytes:
    if keyspace_id == NO_KEYSPACE:
        return f"{root(cluster_id)}/gc/safe_point".encode()
    return f"{root(cluster_id)}/keyspaces/gc_safe_point/{keyspace_id:08d}".encode()


def txn_safe_point(keyspace_id: int) -> bytes:
    return f"{_tidb(keyspace_id)}/store/gcworker/saved_safe_point".encode()


def min_start_ts(keyspace_id: int) -> bytes:
    """Below it, each TiDB of an older version writes the start of its oldest transaction."""
    return f"{_tidb(keyspace_id)}/server/minstartts/".encode()


def barriers(cluster_id: int, keyspace_id: int) -> bytes:
    if keyspace_id == NO_KEYSPACE:
        return f"{root(cluster_id)}/gc/safe_point/service/".encode()
    return f"{root(cluster_id)}/keyspaces/service_safe_point/{keyspace_id:08d}/".encode()


def global_barriers(cluster_id: int) -> bytes:
    return f"{root(cluster_id)}/gc/global_gc_barriers/".encode()


def _tidb(keyspace_id: int) -> str:
    return "/tidb" if keyspace_id == NO_KEYSPACE else f"/keyspaces/tidb/{keyspace_id}/tidb"
