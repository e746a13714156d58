"""The versions that the emulated members report."""

from drillyard import __version__

EMULATED_VERSION = "8.1.0"  # the release of PD and TiKV whose behaviour is emulated
ETCD_VERSION = "3.4.31"  # the etcd version embedded in that PD release
GIT_HASH = f"drillyard-{__version__}"  # reported instead of a commit hash, to identify the emulator
ON_DISK_FORMAT = 3
"""The format version of data directories. Each release can open its own format and all older ones.

1. Raft logs, replicas and key-value pairs in a single column family.
2. Adds two more column families, values with an expiry time, and transactions. Format 1 data becomes the default
   column family, so an upgrade rewrites nothing. Older releases are locked out, because they would omit the new
   column families from snapshots and return expiry times as part of the values.
3. PD stores etcd keys, including its safe points. Safe points in format 2 are migrated to those keys.
"""
