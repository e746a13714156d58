"""Settings that let real TiKV run on a small machine, and the resources that a given configuration needs.

The calculations match TiKV 6.0.0, 8.1.0 and 8.5.5.
"""

from __future__ import annotations

import re

from drillyard.model.topology import Config, Topology

KV_FILES, RAFT_FILES = "rocksdb.max-open-files", "raftdb.max-open-files"
LEADER_WAIT = "server.graceful-shutdown-timeout"
SMALL_MACHINE: Config = {  # a member's own settings override these
    KV_FILES: 256,
    RAFT_FILES: 256,
    "storage.reserve-space": "0MB",  # with any other value, an empty store reserves at least 1 % of the disk
    LEADER_WAIT: "0s",  # new in 8.5.5; older versions ignore unknown keys
}
_DEFAULT_FILES = 40960
_OTHER_FILES = 1000
_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400}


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
