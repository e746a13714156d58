"""Checks the verdicts of `verify` against what a cluster with many regions really does.

If `verify` reports ready, every region must accept a write. If it reports that a member may fail, that member is killed
and every region must still accept one. After healing, it must report "ready, tolerates 1" again. A write is a raw put
and a prewrite from a new client.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import drillyard
from drillyard.access import ClusterAccess, OperationContext
from drillyard.api import Cluster
from drillyard.clients.calls import CallFailed
from drillyard.clients.region_requests import RegionRequestSender, RequestEffect
from drillyard.faults.fault import Fault, FaultRefused
from drillyard.health.report import Report
from drillyard.model.topology import Role, Topology
from drillyard.system import environment
from drillyard.wire import keys, kvrpcpb
from tests.support.client_cluster import settled
from tests.support.waiting import until_async

REGIONS = 24
WRITE_S, HEAL_S = 40.0, 120.0
POLL_S = 0.2
FAULT_KINDS = ("cut", "cut", "cut", "low-space", "latency", "pause", "kill")
PDS = ("pd0", "pd1", "pd2")


class FalseVerdict(AssertionError):
    pass


class VerdictChecker:
    """Checks the verdicts of `verify` on any runtime, including the virtual one."""

    write_s = WRITE_S

    def __init__(self, access: ClusterAccess) -> None:
        self.access = access
        self.cluster = Cluster(access.scope, access.name)

    @property
    def stores(self) -> list[str]:
        return [member.name for member in self.access.deployment.members_with_role(Role.TIKV)]

    async def get(self, path: str) -> Any:
        return await self.access.pd.request("GET", f"/{path}")

    async def post(self, path: str, body: object) -> bool:
        answer = await self.access.ask(self.access.member("pd0"), "POST", f"/pd/api/v1/{path}", body, timeout_s=60)
        return answer.status == 200

    async def regions(self) -> list[dict[str, Any]]:
        return (await self.get("regions"))["regions"]

    async def split(self) -> None:
        """Create `REGIONS` regions, and scatter them if there are more stores than replicas."""
        # A verdict only holds for the moment when it is given, so PD must not move leaders afterwards.
        assert await self.post("config", {"schedule.leader-schedule-limit": 0, "schedule.merge-schedule-limit": 0})
        cuts = [keys.to_hex(keys.encode(b"k%03d" % at)) for at in range(1, REGIONS)]

        async def is_split() -> bool:
            await self.post("regions/split", {"split_keys": cuts})
            return set(cuts) <= {region["start_key"] for region in await self.regions()}

        async def is_scattered() -> bool:
            return not await self.get("operators")

        await until_async(is_split, "the regions are split", HEAL_S, POLL_S)
        if len(self.stores) > 3:
            await self.post("regions/scatter", {"regions_id": [region["id"] for region in await self.regions()]})
            await until_async(is_scattered, "the regions are scattered", HEAL_S, POLL_S)
        await self.check_healthy()

    async def lead_at(self, *members: str) -> None:
        """Distribute leaders evenly across these stores, for all regions that they have a replica of."""
        addresses = {self.access.member(name).address for name in members}
        stores = [one["store"] for one in (await self.get("stores"))["stores"]]
        ids = {store["id"] for store in stores if store["address"] in addresses}

        async def is_done() -> bool:
            moves = []
            for at, region in enumerate(sorted(await self.regions(), key=lambda region: region["start_key"])):
                places = sorted(ids & {peer["store_id"] for peer in region["peers"]})
                if places and region["leader"].get("store_id") != (to := places[at % len(places)]):
                    moves.append({"name": "transfer-leader", "region_id": region["id"], "to_store_id": to})
            for move in moves:
                await self.post("operators", move)
            return not moves

        await until_async(is_done, f"{members} lead", HEAL_S, POLL_S)
        await self.check_healthy()

    async def prove(self, faults: Sequence[Fault], chance: random.Random, victim: str = "") -> Report:
        """Inject the faults, check the resulting report against the cluster's behaviour, and return it.

        If the report says that some members can safely fail, one of them is killed, preferably `victim`.
        """
        killed = None
        try:
            for fault in faults:
                try:
                    await self.cluster.add_fault(fault.kind, fault.target, force=True, **fault.options)
                except FaultRefused as refused:  # it conflicts with an earlier fault
                    print("left out:", fault, refused)
            report = await self.cluster.verify()
            said = f"{faults}: ready {report.is_ready}, {report.survivability.text}"
            print(said)
            if report.is_ready:
                await self.check_writes(said)
            if spare := may_fail(report):
                killed = victim if victim in spare else chance.choice(spare)
                await self.cluster.kill(killed)
                await self.check_writes(f"{said}; {killed} was killed")
        finally:
            await self.cluster.heal()
            if killed:
                await self.cluster.start(killed)
        await self.check_healthy()
        return report

    async def check_healthy(self) -> None:
        report = await self.cluster.verify(wait_s=HEAL_S)
        assert report.is_ready, report.trouble
        assert report.survivability.text == ("tolerates 1 PD failure and 1 TiKV failure",), report.survivability.text

    async def check_writes(self, said: str) -> None:
        client = RegionRequestSender(self.cluster.pd_endpoints)
        deadline = asyncio.get_running_loop().time() + self.write_s

        async def write(region: int) -> None:
            key = b"k%03d-%08x" % (region, environment.random().getrandbits(32))
            mutation = kvrpcpb.Mutation(key=key, value=b"v")
            for command, request in (
                ("raw_put", kvrpcpb.RawPutRequest(key=key, value=b"v")),
                ("prewrite", kvrpcpb.PrewriteRequest(mutations=[mutation], primary_lock=key, start_version=1 << 60)),
            ):
                answer = await client.send(key, command, request, deadline, RequestEffect.IDEMPOTENT)
                assert not getattr(answer, "error", None), answer
                assert not getattr(answer, "errors", None), answer

        writes = [asyncio.create_task(write(region)) for region in range(REGIONS)]
        try:
            await asyncio.gather(*writes)
        except CallFailed as failed:
            raise FalseVerdict(f"{said}; but a write failed: {failed}") from None
        finally:
            for task in writes:
                task.cancel()
            await asyncio.gather(*writes, return_exceptions=True)
            client.close()


def may_fail(report: Report) -> list[str]:
    """Return the members that can safely fail according to the report. PDs count only if the stores are serving."""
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


class BlockingVerdictChecker:
    """`VerdictChecker` for synchronous tests of server processes."""

    def __init__(self, home: Path, name: str, stores: list[str]) -> None:
        self._home, self._name, self.stores = home, name, stores

    def split(self) -> None:
        self._run(VerdictChecker.split)

    def lead_at(self, *members: str) -> None:
        self._run(VerdictChecker.lead_at, *members)

    def prove(self, faults: Sequence[Fault], chance: random.Random, victim: str = "") -> Report:
        return self._run(VerdictChecker.prove, faults, chance, victim)

    def _run(self, method: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        async def call() -> Any:
            async with OperationContext.for_home(self._home).open_cluster(self._name) as access:
                await access.refresh()
                return await method(VerdictChecker(access), *arguments)

        return asyncio.run(call())


@contextmanager
def many_regions(home: Path, stores: int = 3, **binaries: str) -> Iterator[BlockingVerdictChecker]:
    topology = settled(Topology.of(tikv=stores))
    with drillyard.cluster_sync(home=home, topology=topology, timeout_s=HEAL_S, **binaries) as cluster:
        checker = BlockingVerdictChecker(home, cluster.name, [one.name for one in topology.of_role(Role.TIKV)])
        checker.split()
        yield checker
