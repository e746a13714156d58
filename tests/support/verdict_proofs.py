"""Holds `verify` to its word on a cluster of many regions.

If it says ready, every region takes a write. If it says that a member may fail, that member is killed, and every region
still does. After the heal it says "ready, tolerates 1" again. A write is a raw put and a transaction by a new client.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx

import drillyard
from drillyard.clients.calls import CallFailed
from drillyard.clients.region_requests import RegionRequests, RequestEffect
from drillyard.faults.fault import Fault, FaultRefused
from drillyard.judge.report import Report
from drillyard.model.topology import Topology
from drillyard.wire import keys, kvrpcpb
from tests.support.client_cluster import ClientCluster, settled
from tests.support.waiting import until

REGIONS = 24
WRITE_S, HEAL_S = 40.0, 120.0
PDS = ("pd0", "pd1", "pd2")


class FalseVerdict(AssertionError):
    pass


class ProvenCluster(ClientCluster):
    write_s = WRITE_S

    @property
    def stores(self) -> list[str]:
        return [row.name for row in self.cluster.report.members if row.role == "tikv"]

    def post(self, path: str, body: object) -> bool:
        return httpx.post(f"http://{self.pd_endpoints[0]}/pd/api/v1/{path}", json=body, timeout=60).is_success

    def regions(self) -> list[dict[str, Any]]:
        return until(lambda: (self.ask("regions") or {}).get("regions"), "PD lists the regions")

    def lead_at(self, *members: str) -> None:
        """These stores lead all regions of which they have a replica, in equal parts."""
        addresses = {row.addresses["client"] for row in self.cluster.report.members if row.name in members}
        ids = {one["store"]["id"] for one in self.ask("stores")["stores"] if one["store"]["address"] in addresses}

        def is_done() -> bool:
            moves = []
            for at, region in enumerate(sorted(self.regions(), key=lambda region: region["start_key"])):
                places = sorted(ids & {peer["store_id"] for peer in region["peers"]})
                if places and region["leader"].get("store_id") != (to := places[at % len(places)]):
                    moves.append({"name": "transfer-leader", "region_id": region["id"], "to_store_id": to})
            with httpx.Client(base_url=f"http://{self.pd_endpoints[0]}/pd/api/v1", timeout=20) as pd:
                for move in moves:
                    pd.post("/operators", json=move)
            return not moves

        until(is_done, f"{members} lead", timeout_s=HEAL_S)
        self.check_healthy()

    def prove(self, faults: Sequence[Fault], chance: random.Random, victim: str = "") -> Report:
        """What `verify` said under these faults. `victim` is killed if it may fail; else another member that may."""
        killed = None
        try:
            for fault in faults:
                try:
                    self.cluster.add_fault(fault.kind, fault.target, force=True, **fault.options)
                except FaultRefused as refused:  # it does not go together with one before
                    print("left out:", fault, refused)
            report = self.cluster.verify()
            said = f"{faults}: ready {report.is_ready}, {report.survivability.text}"
            print(said)
            if report.is_ready:
                self.check_writes(said)
            if spare := may_fail(report):
                killed = victim if victim in spare else chance.choice(spare)
                self.cluster.kill(killed)
                self.check_writes(f"{said}; {killed} was killed")
        finally:
            self.cluster.heal()
            if killed:
                self.cluster.start(killed)
        self.check_healthy()
        return report

    def check_healthy(self) -> None:
        report = self.cluster.verify(wait_s=HEAL_S)
        assert report.is_ready, report.trouble
        assert report.survivability.text == ("tolerates 1 PD failure and 1 TiKV failure",), report.survivability.text

    def check_writes(self, said: str) -> None:
        try:
            asyncio.run(self._write_everywhere())
        except CallFailed as failed:
            raise FalseVerdict(f"{said}; but a write failed: {failed}") from None

    async def _write_everywhere(self) -> None:
        client = RegionRequests(self.pd_endpoints)
        until = asyncio.get_running_loop().time() + self.write_s

        async def write(key: bytes) -> None:
            mutation = kvrpcpb.Mutation(key=key, value=b"v")
            for command, request in (
                ("raw_put", kvrpcpb.RawPutRequest(key=key, value=b"v")),
                ("prewrite", kvrpcpb.PrewriteRequest(mutations=[mutation], primary_lock=key, start_version=1 << 60)),
            ):
                answer = await client.ask(key, command, request, until, RequestEffect.IDEMPOTENT)
                assert not getattr(answer, "error", None), answer
                assert not getattr(answer, "errors", None), answer

        try:
            await asyncio.gather(*(write(b"k%03d-%s" % (at, os.urandom(4).hex().encode())) for at in range(REGIONS)))
        finally:
            client.close()


def may_fail(report: Report) -> list[str]:
    """The members of which the report says so. A PD's failure is tried only where the stores serve."""
    pd, tikv = report.survivability.pd, report.survivability.tikv
    stores = list(tikv.others) if not (tikv.lost.count or tikv.short.count) else []
    serves = report.is_ready or stores
    return stores + (list(pd.others) if serves and not pd.lost.count else [])


def random_faults(chance: random.Random, stores: Sequence[str], kinds: Sequence[str]) -> list[Fault]:
    def fault(kind: str) -> Fault:
        if kind == "low-space":
            return Fault(kind, chance.choice(stores), {"left_mb": chance.choice([16, 48])})
        target = chance.choice([*stores, *stores, *PDS])
        if kind not in ("cut", "latency"):
            return Fault(kind, target, {})
        peer = chance.choice([name for name in (*stores, *stores, *PDS, "members", "clients") if name != target])
        options = {"peer": peer, "direction": chance.choice(["both", "both", "to", "from"])}
        return Fault(kind, target, options | ({"delay_ms": chance.choice([40, 200])} if kind == "latency" else {}))

    return [fault(chance.choice(kinds)) for _ in range(chance.choice([1, 1, 2, 3]))]


@contextmanager
def many_regions(home: Path, stores: int = 3, **binaries: str) -> Iterator[ProvenCluster]:
    topology = settled(Topology.of(tikv=stores))
    with drillyard.cluster_sync(home=home, topology=topology, timeout_s=HEAL_S, **binaries) as cluster:
        proven = ProvenCluster(cluster)
        # A verdict is about its moment, so PD moves no leader afterwards.
        assert proven.post("config", {"schedule.leader-schedule-limit": 0, "schedule.merge-schedule-limit": 0})
        cuts = [keys.to_hex(keys.encode(b"k%03d" % at)) for at in range(1, REGIONS)]

        def is_split() -> bool:
            proven.post("regions/split", {"split_keys": cuts})
            return set(cuts) <= {region["start_key"] for region in proven.regions()}

        until(is_split, "the regions are split", timeout_s=HEAL_S)
        if stores > 3:
            proven.post("regions/scatter", {"regions_id": [region["id"] for region in proven.regions()]})
            until(lambda: not proven.ask("operators"), "the regions are scattered", timeout_s=HEAL_S)
        proven.check_healthy()
        yield proven
