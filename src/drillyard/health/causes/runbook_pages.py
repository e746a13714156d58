"""The runbook pages that deal with each cause. A page has the name of its drill."""

from __future__ import annotations

from collections.abc import Mapping

_STORE_IS_DOWN = ("bad-config", "oom-loop", "port-taken", "sst-corrupt", "long-recovery", "host-dead")
_DATA_IS_MISSING = ("wrong-data-dir", "disk-wiped")
_DISKS_ARE_FULL = ("all-full", "logs-block-repair", "gc-never-ran", "dead-safe-point", "live-safe-point")
_USAGE_IS_UNEVEN = ("weight-left-on", "evicted-on-purpose", "even-by-size")

RUNBOOK_PAGES: Mapping[str, tuple[str, ...]] = {
    # Members that are down
    "bad-config": ("bad-config",),
    "bad-flag": ("bad-config",),
    "crash-loop": ("oom-loop", "bad-config", "sst-corrupt"),
    "crashed": ("sst-corrupt", "oom-loop", "bad-config"),
    "critical-error": ("sst-corrupt",),
    "data-corrupted": ("sst-corrupt",),
    "data-lost": ("disk-wiped",),
    "duplicate-store-address": _DATA_IS_MISSING,
    "host-down": ("host-dead", "host-in-repair", "two-destroyed"),
    "killed": ("oom-loop", "long-recovery", "shared-host"),
    "memory-overcommitted": ("oom-loop",),
    "near-limit": ("oom-loop",),
    "not-its-data": ("wrong-data-dir",),
    "out-of-memory": ("oom-loop",),
    "port-taken": ("port-taken",),
    "recent-restart": ("oom-loop", "long-recovery"),
    "region-quorum-lost": ("one-can-return", "shared-host", "two-destroyed"),
    "slow-start": ("long-recovery",),
    "stopped": ("host-in-repair", "rolling-interrupted"),
    "store-down": _STORE_IS_DOWN,
    "store-tombstone": ("retired-store",),
    "wrong-data-dir": ("wrong-data-dir",),
    # PD
    "clock-drift": ("clock-came-back",),
    "clock-jump": ("clock-came-back",),
    "cluster-id-mismatch": ("pd-all-gone",),
    "foreign-cluster": ("pd-all-gone",),
    "pd-data-lost": ("pd-majority-gone", "pd-all-gone"),
    "pd-leader-unreachable": ("pd-port-blocked", "cut-from-pd", "pd-blip"),
    "pd-no-leader": ("pd-blip", "pd-disk-hung", "pd-majority-gone"),
    "pd-quorum-lost": ("pd-majority-gone",),
    "pd-quota-full": ("pd-quota-full",),
    # Disks and networks
    "hang": ("frozen-volume", "pd-disk-hung"),
    "link-cut": ("cut-from-pd", "clients-cut", "pd-blip"),
    "link-slow": ("jittery-store", "far-pd-leader"),
    "not-serving": ("clients-cut", "frozen-volume", "pd-port-blocked"),
    "replica-behind": ("slow-store", "frozen-volume", "long-recovery"),
    "slow-disk": ("slow-store", "two-slow-stores", "frozen-volume", "pd-slow-disk", "pd-disk-hung"),
    "store-disconnected": ("cut-from-pd", "frozen-volume", "host-dead", "host-in-repair"),
    # Space
    "bulk-import": ("all-full",),
    "disk-full": _DISKS_ARE_FULL,
    "gc-off": ("gc-never-ran",),
    "low-space": _DISKS_ARE_FULL,
    "safe-point-dead": ("dead-safe-point",),
    "safe-point-held": ("dead-safe-point", "live-safe-point"),
    "safe-point-live": ("live-safe-point",),
    # Scheduling
    "balance-off": _USAGE_IS_UNEVEN,
    "labels-ignored": ("shared-host",),
    "leader-weight": ("weight-left-on",),
    "leaders-evicted": ("evicted-on-purpose",),
    "merge-off": ("merge-left-off",),
    "no-store-fits": ("no-store-fits",),
    "repair-off": ("repair-off",),
    "settings-differ": ("rolling-change",),
    "sizes-differ": ("even-by-size",),
    "store-offline": ("shrink", "replace-store", "shrink-too-far"),
    "stores-uneven": _USAGE_IS_UNEVEN,
    "too-few-stores": ("shrink-too-far", "replace-store"),
    # Workloads and alerts
    "entry-too-large": ("entry-too-large",),
    "false-alarm": ("stale-alert",),
    "hot-key": ("one-hot-key",),
    "hot-region": ("hot-region",),
    "locks-left": ("clock-came-back", "live-batch"),
    "long-transaction": ("live-batch",),
    "resolved-ts-stuck": ("live-batch", "clock-came-back"),
    "slow-requests": ("slow-store", "jittery-store", "hot-region", "write-stall", "far-pd-leader", "merge-left-off"),
    "store-overloaded": ("hot-region", "weight-left-on"),
    "write-stall": ("write-stall",),
}
