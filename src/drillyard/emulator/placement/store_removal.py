"""Tracks store removal: reports progress, turns drained stores into tombstones and deletes old tombstones.

PD checks every ten seconds. An Offline store with no regions becomes a tombstone. Each check also samples the store's
total region size. As in the real PD, the speed and remaining time are computed over the last ten minutes, and the
remaining time is effectively infinite while nothing moves.

The samples are kept in the leader's memory, so sampling starts again after a leader change. The regions themselves
are moved by `checkers`.
"""

from __future__ import annotations

import sys
from collections import deque

from msgspec import Struct, field

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.stores import TOMBSTONE_KEPT_NS
from drillyard.wire import drillpb, metapb

CHECK_EVERY_NS = 10 * 10**9
WINDOW_SAMPLES = 61  # number of samples, covering ten minutes
FOREVER_S = sys.float_info.max


class RemovalProgress(Struct, frozen=True):
    """Progress in draining a store. `fraction` reaches 1 when the store is empty."""

    fraction: float
    speed: float  # MiB per second
    left_s: float


class _SizeHistory(Struct):
    total: float
    sizes: deque[float] = field(default_factory=lambda: deque(maxlen=WINDOW_SAMPLES))

    def progress(self) -> RemovalProgress:
        remaining = self.sizes[-1]
        checks = len(self.sizes) - 1
        speed = max(0.0, (self.sizes[0] - remaining) / (checks * CHECK_EVERY_NS / 10**9)) if checks else 0.0
        fraction = 1 - remaining / self.total if self.total else 1.0
        return RemovalProgress(fraction, speed, remaining / speed if speed else FOREVER_S)


class StoreRemovalTracker:
    def __init__(self) -> None:
        self._histories: dict[int, _SizeHistory] = {}
        self._check_at_ns = 0

    def progress(self) -> dict[int, RemovalProgress]:
        """Return the progress of each store that is being removed."""
        return {store_id: history.progress() for store_id, history in sorted(self._histories.items())}

    def check(self, cluster: ClusterState, reports: HeartbeatCache, now_ns: int) -> list[drillpb.PdCommand]:
        """Update the progress of store removals, and return the commands to propose.

        The commands turn drained stores into tombstones and delete old tombstones. They are produced at most once per
        `CHECK_EVERY_NS`.
        """
        leaving = {store.id for store in cluster.stores.values() if store.state == metapb.Offline}
        for store_id in self._histories.keys() - leaving:
            del self._histories[store_id]
        is_due = now_ns >= self._check_at_ns
        if not is_due and leaving <= self._histories.keys():
            return []
        sizes = _region_size_by_store(cluster, reports) if leaving else {}  # expensive: scans all regions
        for store_id in leaving:
            size = float(sizes.get(store_id, 0))
            if store_id not in self._histories:
                self._histories[store_id] = _SizeHistory(size, deque([size], maxlen=WINDOW_SAMPLES))
            elif is_due:
                history = self._histories[store_id]
                history.total = max(history.total, size)
                history.sizes.append(size)
        if not is_due:
            return []
        self._check_at_ns = now_ns + CHECK_EVERY_NS
        return _build_removal_commands(cluster, reports, now_ns)


def _build_removal_commands(cluster: ClusterState, reports: HeartbeatCache, now_ns: int) -> list[drillpb.PdCommand]:
    commands = []
    for store_id, store in sorted(cluster.stores.items()):
        if cluster.regions.peers[store_id]:
            continue
        if store.state == metapb.Offline:
            commands.append(drillpb.PdCommand(bury_store=store_id))
        elif store.state == metapb.Tombstone and now_ns - reports.last_heartbeat_ns(store) > TOMBSTONE_KEPT_NS:
            commands.append(drillpb.PdCommand(forget_store=store_id))
    return commands


def _region_size_by_store(cluster: ClusterState, reports: HeartbeatCache) -> dict[int, int]:
    return {store_id: total.region_size for store_id, total in reports.totals(cluster).items()}
