"""The headings under which the diagnosis form lists the causes."""

CAUSE_GROUPS = {
    "Process or host": (
        *("killed", "crashed", "stopped", "paused", "hang"),
        *("out-of-memory", "host-down", "cpu-starved", "store-down", "not-serving"),
    ),
    "Cannot start": (
        *("bad-config", "bad-flag", "port-taken", "slow-start", "wrong-data-dir"),
        *("duplicate-store-address", "cluster-id-mismatch", "store-tombstone", "open-files", "bad-certificate"),
        *("data-in-use", "not-its-data", "newer-format"),
    ),
    "Disk and data": ("slow-disk", "low-space", "disk-full", "write-stall", "data-lost", "data-corrupted"),
    "Garbage collection": ("gc-off", "safe-point-dead", "safe-point-live"),
    "Network": ("link-cut", "link-slow", "store-disconnected", "pd-leader-unreachable"),
    "PD": (
        *("pd-quorum-lost", "pd-no-leader", "pd-data-lost", "pd-quota-full", "pd-removed"),
        *("clock-jump", "timestamp-race"),
    ),
    "Replicas and scheduling": (
        *("region-quorum-lost", "replica-behind", "too-few-stores", "no-store-fits", "repair-off"),
        *("labels-ignored", "store-offline", "balance-off", "merge-off", "leaders-evicted"),
        *("leader-weight", "sizes-differ"),
    ),
    "Workload and transactions": (
        "hot-region",
        "hot-key",
        "bulk-import",
        "entry-too-large",
        "long-transaction",
        "locks-left",
    ),
    "Other": ("false-alarm", "unknown"),
    "The machine that runs the cluster": (
        *("keeper-lost", "machine-slept", "removed", "wrong-architecture", "cannot-run"),
        *("other-release", "foreign-cluster"),
    ),
}
