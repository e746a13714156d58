"""Checks with PD whether replicas that have long been leaderless were removed from their regions.

A removed replica may have no peers left to notify it. Replicas are checked one at a time, and a failed query is not
retried until the next round. `Store` decides what to do with PD's response.

As in TiKV, a voter is reported as missing its leader only after these checks have found it leaderless for
`abnormal_s`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.raft import all_voters
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.steps import PeerValidity
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.pd_client import PdLeaderClient
from drillyard.emulator.tikv.records import unpack_region
from drillyard.wire import pdpb, services

PeerInTerm = tuple[int, int, int]  # region, peer, term


class PeerValidator:
    def __init__(self, pd: PdLeaderClient, engine: Engine, metrics: Registry, log: Logger) -> None:
        self.check_s: Callable[[], float] = lambda: 300.0
        self.abnormal_s: Callable[[], float] = lambda: 600.0
        self._leaderless_s: dict[PeerInTerm, float] = {}  # how long the checks have found each peer leaderless
        missing = metrics.gauge("tikv_raftstore_leader_missing", "Regions with no leader for too long.").labels()
        missing.read_from(lambda: len(self._abnormally_leaderless_voters()))
        self._pd = pd
        self._engine = engine
        self._log = log
        self._verdicts = metrics.counter(
            "tikv_pd_validate_peer_total", "Results of validating leaderless peers with PD.", ("type",)
        )
        for verdict in PeerValidity:
            self._verdicts.labels(verdict.value)

    async def watch_forever(self) -> None:
        while True:
            period_s = self.check_s()
            await asyncio.sleep(period_s)
            self._check_leaders(period_s)
            for region, peer_id in self._engine.store.leaderless_replicas():
                await self._validate_peer(region, peer_id)

    def _leaderless_voters(self) -> list[PeerInTerm]:
        return [
            (region_id, replica.me.id, replica.raft.term)
            for region_id, replica in self._engine.store.replicas.items()
            if not replica.raft.leader and replica.me.id in all_voters(replica.raft.configuration)
        ]

    def _abnormally_leaderless_voters(self) -> list[PeerInTerm]:
        return [peer for peer in self._leaderless_voters() if self._leaderless_s.get(peer, 0) >= self.abnormal_s()]

    def _check_leaders(self, period_s: float) -> None:
        before = self._leaderless_s
        self._leaderless_s = {
            peer: before[peer] + period_s if peer in before else 0 for peer in self._leaderless_voters()
        }
        minutes, seconds = divmod(self.abnormal_s(), 60)
        expect = (f"{minutes:g}m" if minutes else "") + (f"{seconds:g}s" if seconds else "")
        for region_id, peer_id, _ in self._abnormally_leaderless_voters():
            self._log.warn(
                "leader missing longer than abnormal_leader_missing_duration",
                expect=expect,
                peer_id=peer_id,
                region_id=region_id,
            )

    async def _validate_peer(self, region: Region, peer_id: int) -> None:
        known: dict[int, Region] = {}
        if not await self._fetch_region(region.id, known):
            return
        covering = None
        if region.id not in known:  # possibly merged, so look up the region's start key and all local regions
            by_key = pdpb.GetRegionRequest(header=pdpb.RequestHeader(), region_key=region.start)
            answer = await self._pd.call_once(services.PD.GetRegion, by_key)
            if answer is None or not answer.region.id:
                return
            covering = unpack_region(answer.region)
            for other in tuple(self._engine.store.replicas):
                if not await self._fetch_region(other, known):
                    return
        verdict = self._engine.validate_peer(region.id, peer_id, known, covering)
        self._verdicts.labels(verdict.value).inc()
        self._log.info(
            "asked PD about a peer without a leader", region_id=region.id, peer_id=peer_id, verdict=verdict.value
        )

    async def _fetch_region(self, region_id: int, known: dict[int, Region]) -> bool:
        """Look up a region in PD and add it to `known` if it exists. Return False if the request failed."""
        request = pdpb.GetRegionByIDRequest(header=pdpb.RequestHeader(), region_id=region_id)
        answer = await self._pd.call_once(services.PD.GetRegionByID, request)
        if answer is not None and answer.region.id:
            known[region_id] = unpack_region(answer.region)
        return answer is not None
