"""Settings that let real TiKV run on a small machine, and the resources that a given configuration needs.

The calculations match TiKV 6.0.0, 8.1.0 and 8.5.5.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from drillyard.model.topology import Config, Topology

KV_FILES, RAFT_FILES = "rocksdb.max-open-files", "raftdb.max-open-files"
LEADER_WAIT = "server.graceful-shutdown-timeout"
SMALL_MACHINE: Config = {  # a member's own settings override these
    KV_FILES: 256,
    RAFT_FILES: 256,
    "storage.reserve-space": "0MB",  # with any other value, an empty store reserves at least 1 % of the disk
    LEADER_WAIT: "0s",  # new in 8.5.5; older versions ignore unknown keys
}
# Setting -> (n, most): it gets 1/n of the memory limit, but at most `most` MiB if TiKV has a fixed default.
# Each column family can hold five write buffers before flow control slows the writers down.
_MEMORY_SHARES: Mapping[str, tuple[int, int | None]] = {
    "storage.block-cache.capacity": (3, None),
    "rocksdb.defaultcf.write-buffer-size": (48, 128),
    "rocksdb.writecf.write-buffer-size": (96, 128),
    "rocksdb.lockcf.write-buffer-size": (192, 32),
    "rocksdb.raftcf.write-buffer-size": (384, 128),
    "raftdb.defaultcf.write-buffer-size": (96, 128),  # holds the Raft log where Raft Engine is off, as in 6.0.0
    "raft-engine.memory-limit": (24, None),
    "storage.memory-quota": (12, 256),  # transaction commands in progress
    "server.end-point-memory-quota": (12, None),  # coprocessor requests in progress
}
_DEFAULT_FILES = 40960
_OTHER_FILES = 1000
_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400}


def memory_settings(limit_bytes: int) -> Config:
    """Return cache and buffer sizes that fill at most three quarters of a memory limit. A limit of 0 means none.

    `memory-usage-limit` stays unset, because TiKV refuses to start if it exceeds the container's limit, which a user
    can lower without rendering the settings again. TiKV derives it as 5/3 of the block cache. As the process nears
    that size, TiKV evicts cached Raft entries, which have no size setting of their own.
    """
    if not limit_bytes:
        return {}
    sizes = {}
    for key, (divisor, most_mib) in _MEMORY_SHARES.items():
        share_mib = max(1, (limit_bytes >> 20) // divisor)
        sizes[key] = f"{min(share_mib, most_mib or share_mib)}MB"
    return sizes


def open_files_needed(config: Config) -> int:
    """Return the open-file limit below which TiKV refuses to start.

    RocksDB's file count is doubled, because new stores also enable the Titan storage engine.
    """
    given = (config.get(key) for key in (KV_FILES, RAFT_FILES))
    kv, raft = (count if isinstance(count, int) else _DEFAULT_FILES for count in given)
    return _OTHER_FILES + kv * (2 if config.get("rocksdb.titan.enabled", True) else 1) + raft


def leader_transfer_timeout_s(config: Config) -> float:
    """Return the configured time for leader transfer after SIGTERM, in seconds, or 0 if it is not set."""
    parts = re.findall(r"(\d+(?:\.\d+)?)\s*(us|ms|[smhd])", str(config.get(LEADER_WAIT, "")))
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def max_leader_transfer_timeout_s(topology: Topology) -> float:
    return max(leader_transfer_timeout_s(member.config) for member in topology.members)
