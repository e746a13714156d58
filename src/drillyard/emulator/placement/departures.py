"""Stores that leave: which can become tombstones, how far the others have come, and which tombstones are old.

Rules: PD checks every ten seconds. A store that is Offline and empty becomes a tombstone; the size of its regions at
each check is its history, from which speed and remaining time are computed as PD does it: over the last ten minutes,
and without end while nothing moves. The histories are the leader's own and begin again with each leadership. It moves
no region.
"""

from __future__ import annotations

import sys
from collections import deque

from msgspec import Struct, field

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.reports import Reports
from drillyard.emulator.placement.stores import TOMBSTONE_KEPT_NS
from drillyard.wire import drillpb, metapb

CHECK_EVERY_NS = 10 * 10**9
WINDOW = 61  # checks: ten minutes
FOREVER_S = sys.float_info.max


class RemovalProgress(Struct, frozen=True):
    """How far a store has come. `fraction` is 1 when nothing is left."""

    fraction: float
    speed: float  # MiB a second
    left_s: float


class _History(Struct):
    total: float
    sizes: deque[float] = field(default_factory=lambda: deque(maxlen=WINDOW))

    def progress(self) -> RemovalProgress:
        remaining = self.sizes[-1]
        checks = len(self.sizes) - 1
        speed = max(0.0, (self.sizes[0] - remaining) / (checks * CHECK_EVERY_NS / 10**9)) if checks else 0.0
        fraction = 1 - remaining / self.total if self.total else 1.0
        return RemovalProgress(fraction, speed, remaining / speed if speed else FOREVER_S)


class Departures:
    def __init__(self) -> None:
        self._histories: dict[int, _History] = {}
        self._check_at_ns = 0

    def progress(self) -> dict[int, RemovalProgress]:
        """Of the stores that are leaving now."""
        return {store_id: history.progress() for store_id, history in sorted(self._histories.items())}

    def check(self, cluster: ClusterState, reports: Reports, now_ns: int) -> list[drillpb.PdCommand]:
        """The commands for leaving stores; between two checks, none."""
        leaving = {store.id for store in cluster.stores.values() if store.state == metapb.Offline}
        for store_id in self._histories.keys() - leaving:
            del self._histories[store_id]
        is_due = now_ns >= self._check_at_ns
        if not is_due and leaving <= self._histories.keys():
            return []
        sizes = _sizes(cluster, reports) if leaving else {}  # a walk over all regions
        for store_id in leaving:
            size = float(sizes.get(store_id, 0))
            if store_id not in self._histories:
                self._histories[store_id] = _History(size, deque([size], maxlen=WINDOW))
            elif is_due:
                history = self._histories[store_id]
                history.total = max(history.total, size)
                history.sizes.append(size)
        if not is_due:
            return []
        self._check_at_ns = now_ns + CHECK_EVERY_NS
        return _commands(cluster, reports, now_ns)


def _commands(cluster: ClusterState, reports: Reports, now_ns: int) -> list[drillpb.PdCommand]:
    commands = []
    for store_id, store in sorted(cluster.stores.items()):
        if cluster.regions.peers[store_id]:
            continue
        if store.state == metapb.Offline:
            commands.append(drillpb.PdCommand(bury_store=store_id))
        elif store.state == metapb.Tombstone and now_ns - reports.last_heartbeat_ns(store) > TOMBSTONE_KEPT_NS:
            commands.append(drillpb.PdCommand(forget_store=store_id))
    return commands


def _sizes(cluster: ClusterState, reports: Reports) -> dict[int, int]:
    return {store_id: total.region_size for store_id, total in reports.totals(cluster).items()}
