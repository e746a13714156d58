"""The versions that the emulated members report."""

from drillyard import __version__

EMULATED_VERSION = "8.1.0"  # the release of PD and TiKV whose behaviour is emulated
ETCD_VERSION = "3.4.31"  # of the etcd in that PD
GIT_HASH = f"drillyard-{__version__}"  # stands where the real servers show their commit, to mark the emulator
ON_DISK_FORMAT = 3
"""The format of the data directories; a version opens its own and all before it.

1: Raft logs, replicas and pairs, one family.
2: three families (the pairs of format 1 are the default one's), values that may carry their expiry, transactions.
   Everything of format 1 means the same, so that an upgrade has nothing to rewrite. A version that knows only format 1
   would lose the other families in snapshots and serve expiries as parts of values: it is kept out by the number.
3: PD keeps etcd's keys, and its safe points among them. It reads those of format 2, and puts them there.
"""
