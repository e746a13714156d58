"""Replays a recording against a new cluster.

A step is a TiKV method or one of the following:

- `http` queries the status port. `_look` selects the part of the body to compare.
- `sleep` waits.
- `join` collects the response to an earlier request that was sent with `_later`.

In a request, `_at` is the key used for routing, and `_how` selects a deliberate error in the request context.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import drillyard
from drillyard.inputs.topology_file import parse_topology
from drillyard.wire import kvrpcpb, pdpb
from drillyard.wire.rpc import Channel, RpcError
from drillyard.wire.services import PD, TIKV
from tests.support.recordings import Step, differing_fields

STEP_S = 60
PAUSE_S = 0.1
DETECTOR_S = 0.7  # time for a lock wait to reach the deadlock detector, which cannot be observed
RETRIED = {"not_leader", "epoch_not_match", "max_timestamp_not_synced", "stale_command"}


@dataclass(frozen=True, slots=True)
class Difference:
    step: Step
    got: Any
    fields: list[str]

    def __str__(self) -> str:
        step = self.step
        return f"{step.name} {self.fields}\n sent {step.method} {step.request}\n real {step.answer}\n here {self.got}"


def replay(topology: str, steps: list[Step], home: Path, **options: Any) -> list[Difference]:
    with drillyard.cluster_sync(home=home, topology=parse_topology(topology), timeout_s=240, **options) as cluster:
        return asyncio.run(_replay(cluster.pd_endpoints[0], steps))


async def _replay(pd: str, steps: list[Step]) -> list[Difference]:
    found = []
    with contextlib.closing(Sender(pd)) as sender:
        for step in steps:
            async with asyncio.timeout(STEP_S):
                got = await sender.answer(step)
            if fields := sorted(set(differing_fields(step.answer, got))):
                found.append(Difference(step, got, fields))
    return found


class Sender:
    """Sends recorded steps to a cluster that has a single PD."""

    def __init__(self, pd: str) -> None:
        self._pd = pd
        self._channels: dict[str, Channel] = {}
        self._routes: dict[bytes, Any] = {}
        self._stores: dict[int, Any] = {}
        self._waiting: list[asyncio.Task[Any]] = []

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()

    async def answer(self, step: Step) -> Any:
        if step.method == "sleep":
            self._routes.clear()
            return await asyncio.sleep(step.request["s"])
        if step.method == "join":
            return await self._waiting.pop(0)
        if step.method == "http":
            route = await self._route(step)
            return _ask_status_port(self._stores[route.leader.store_id].status_address, route.region.id, step.request)
        if step.request.get("_later"):
            return await self._begin_wait(step)
        return await self._ask(step)

    async def _begin_wait(self, step: Step) -> None:
        address = self._stores[(await self._route(step)).leader.store_id].address
        self._waiting.append(task := asyncio.create_task(self._ask(step)))
        while not task.done():
            if (await self._call(address, TIKV.GetLockWaitInfo, kvrpcpb.GetLockWaitInfoRequest())).entries:
                await asyncio.wait([task], timeout=DETECTOR_S)
                return
            await asyncio.sleep(PAUSE_S)

    async def _ask(self, step: Step) -> dict[str, Any]:
        while True:
            answer = await self._send(step)
            if "_how" in step.request or RETRIED.isdisjoint(answer.get("region_error", ())):
                return answer
            self._routes.clear()
            await asyncio.sleep(PAUSE_S)

    async def _send(self, step: Step) -> dict[str, Any]:
        method, route, how = getattr(TIKV, step.method), await self._route(step), step.request.get("_how")
        request, peer = method.request(), route.leader
        if how == "follower":
            peer = next(other for other in route.region.peers if other.id != route.leader.id)
        if hasattr(request, "context") and how != "no-context":
            request.context.region_id = route.region.id
            if how != "no-epoch":
                request.context.region_epoch.CopyFrom(route.region.region_epoch)
            if how != "no-peer":
                request.context.peer.CopyFrom(peer)
        step.case.fill(request, step.request)
        try:
            return step.case.plain(await self._call(self._stores[peer.store_id].address, method, request))
        except RpcError as error:
            return {"grpc": error.status.name}

    async def _route(self, step: Step) -> Any:
        key = step.case.bytes_of(step.request.get("_at", "c" if step.method == "http" else "~"))
        while key not in self._routes:
            members = await self._call(self._pd, PD.GetMembers, pdpb.GetMembersRequest())
            header = pdpb.RequestHeader(cluster_id=members.header.cluster_id)
            stores = await self._call(self._pd, PD.GetAllStores, pdpb.GetAllStoresRequest(header=header))
            self._stores = {store.id: store for store in stores.stores}
            found = await self._call(self._pd, PD.GetRegion, pdpb.GetRegionRequest(header=header, region_key=key))
            if found.leader.id:
                self._routes[key] = found
            else:
                await asyncio.sleep(PAUSE_S)
        return self._routes[key]

    async def _call(self, address: str, method: Any, request: Any) -> Any:
        if address not in self._channels:
            host, port = address.split(":")
            self._channels[address] = Channel(host, int(port))
        return await self._channels[address].unary(method, request, timeout_s=STEP_S)


def _ask_status_port(address: str, region_id: int, request: dict[str, Any]) -> dict[str, Any]:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=STEP_S)) as connection:
        path = request["path"].replace("{region}", str(region_id))
        connection.request(request["verb"], path, request.get("body"), request.get("headers", {}))
        response = connection.getresponse()
        body, look = response.read().decode("latin-1"), request["_look"]
    answer: dict[str, Any] = {"status": response.status, "content-encoding": response.getheader("content-encoding")}
    if response.status != 200 or look == "text":
        answer["text"] = body
    elif look == "shape":
        answer["shape"] = _shape(json.loads(body))
    elif look:
        value = json.loads(body)
        for part in look.split("."):
            value = value.get(part) if isinstance(value, dict) else None
        answer["value"] = value
    return answer


def _shape(data: Any) -> Any:
    if isinstance(data, dict):
        return {"id" if key.isdigit() else key: _shape(value) for key, value in data.items()}
    return [_shape(data[0])] if isinstance(data, list) and data else type(data).__name__
