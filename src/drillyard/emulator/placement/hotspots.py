"""Detects hot peers (peers with sustained heavy read or write traffic) in the same way as PD.

A region's leader reports write traffic, which is attributed to all the region's peers. Stores report read traffic per
peer. Reports are aggregated into samples of one minute for writes and ten seconds for reads.

A peer is tracked once a report reaches a threshold. Its hot degree rises with each sample that reaches the threshold
and falls with each sample that does not. The peer is dropped after several samples below the threshold, or when its
reports stop. Its rate is the median of the last five samples, so a single burst does not make it hot.

The statistics are lost on a PD leader change. Query rates are not tracked, because emulated stores do not report
them. Moves are planned in `hot_balance`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from statistics import median

from msgspec import Struct, field

from drillyard.wire import metapb

TOP_N = 60  # once a store has this many hot peers, its thresholds are derived from the Nth highest rate
TOP_RATIO = 0.8
SAMPLES = 5
SHORTEST_REPORT_S = 3
MAX_MISSED_SAMPLES = 3
# As in PD, thresholds are cached for this long, because computing them scans all of a store's hot peers.
THRESHOLD_CACHE_NS = 8 * 10**9


class HotspotKind(Struct, frozen=True):
    """Hot peer detection parameters for reads or for writes. `bytes` and `keys` are thresholds per second."""

    name: str
    sample_s: int
    bytes: float
    keys: float
    patience: int  # a peer is no longer tracked after this many samples below the threshold


WRITE = HotspotKind("write", 60, 1 << 10, 32, 2)
READ = HotspotKind("read", 10, 8 << 10, 128, 12)


class TrafficReport(Struct, frozen=True):
    """The traffic reported in one heartbeat."""

    bytes: int
    keys: int
    seconds: int
    now_ns: int


class HotPeer(Struct):
    store_id: int
    region_id: int
    is_leader: bool
    stores: tuple[int, ...]
    degree: int = 0
    patience: int = 0
    last_report_ns: int = 0
    _samples: deque[tuple[float, float]] = field(default_factory=lambda: deque(maxlen=SAMPLES))
    _bytes: int = 0
    _keys: int = 0
    _seconds: int = 0

    @property
    def byte_rate(self) -> float:
        return median(sample[0] for sample in self._samples) if self._samples else 0.0

    @property
    def key_rate(self) -> float:
        return median(sample[1] for sample in self._samples) if self._samples else 0.0

    def add(self, flow: TrafficReport, sample_s: int) -> tuple[float, float] | None:
        """Add reported traffic to the current sample. Return (byte rate, key rate) if the sample is now complete."""
        self.last_report_ns = flow.now_ns
        self._bytes += flow.bytes
        self._keys += flow.keys
        self._seconds += flow.seconds
        if self._seconds < sample_s:
            return None
        sample = (self._bytes / self._seconds, self._keys / self._seconds)
        self._bytes = self._keys = self._seconds = 0
        self._samples.append(sample)
        return sample


class HotPeerCache:
    """Tracks hot peers for either reads or writes."""

    def __init__(self, kind: HotspotKind) -> None:
        self.kind = kind
        self._peers: dict[int, dict[int, HotPeer]] = {}  # store id -> region id -> peer
        self._cached_thresholds: dict[
            int, tuple[int, tuple[float, float]]
        ] = {}  # store id -> (time computed, thresholds)

    def on_heartbeat(self, region: metapb.Region, leader: metapb.Peer, store_id: int, flow: TrafficReport) -> None:
        """Record the traffic of the region's peer on the given store."""
        if flow.seconds < SHORTEST_REPORT_S:
            return
        peers = self._peers.setdefault(store_id, {})
        peer = peers.get(region.id)
        thresholds = self._thresholds(store_id, flow.now_ns)
        stores = tuple(each.store_id for each in region.peers)
        if peer is None:
            rates = (flow.bytes / flow.seconds, flow.keys / flow.seconds)
            if not _reaches_threshold(rates, thresholds):
                return
            peer = peers[region.id] = HotPeer(store_id, region.id, leader.store_id == store_id, stores)
        peer.is_leader, peer.stores = leader.store_id == store_id, stores
        sample = peer.add(flow, self.kind.sample_s)
        if sample is None:
            return
        if _reaches_threshold(sample, thresholds):
            peer.degree += 1
            peer.patience = self.kind.patience if peer.degree == 1 else min(peer.patience + 1, self.kind.patience)
        else:
            peer.degree -= 1
            peer.patience -= 1
            if peer.patience <= 0:
                del peers[region.id]

    def prune(self, region_of: Callable[[int], metapb.Region | None], now_ns: int) -> None:
        """Drop peers that no longer exist or have not been reported for `MAX_MISSED_SAMPLES` sample periods."""
        oldest_ns = now_ns - MAX_MISSED_SAMPLES * self.kind.sample_s * 10**9
        for store_id, peers in self._peers.items():
            for region_id, peer in list(peers.items()):
                region = region_of(region_id)
                is_there = region is not None and any(each.store_id == store_id for each in region.peers)
                if not is_there or peer.last_report_ns < oldest_ns:
                    del peers[region_id]

    def hot_peers_by_store(self, hits: int) -> dict[int, list[HotPeer]]:
        """Return each store's currently hot peers, hottest first. A peer must have been hot for `hits` minutes."""
        least = hits * (WRITE.sample_s // self.kind.sample_s)
        return {
            store_id: sorted(
                (peer for peer in peers.values() if peer.degree >= least and peer.patience == self.kind.patience),
                key=lambda peer: -peer.byte_rate,
            )
            for store_id, peers in sorted(self._peers.items())
        }

    def _thresholds(self, store_id: int, now_ns: int) -> tuple[float, float]:
        peers = self._peers.get(store_id, {}).values()
        if len(peers) < TOP_N:
            return self.kind.bytes, self.kind.keys
        made_ns, thresholds = self._cached_thresholds.get(store_id, (now_ns - THRESHOLD_CACHE_NS, (0.0, 0.0)))
        if now_ns - made_ns < THRESHOLD_CACHE_NS:
            return thresholds
        rates = (sorted(peer.byte_rate for peer in peers), sorted(peer.key_rate for peer in peers))
        thresholds = (
            max(self.kind.bytes, TOP_RATIO * rates[0][-TOP_N]),
            max(self.kind.keys, TOP_RATIO * rates[1][-TOP_N]),
        )
        self._cached_thresholds[store_id] = now_ns, thresholds
        return thresholds


def _reaches_threshold(rates: tuple[float, float], thresholds: tuple[float, float]) -> bool:
    return rates[0] >= thresholds[0] or rates[1] >= thresholds[1]
