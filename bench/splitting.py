"""Prepare regions for a benchmark: split them and balance their leaders through PD."""

from __future__ import annotations

import asyncio
import json
import time
import urllib.error
import urllib.request
from contextlib import suppress
from typing import Any

from bench.deployment import pd_addresses
from bench.plan import BenchFailed
from drillyard.clients.calls import split_address
from drillyard.wire import pdpb, services
from drillyard.wire.rpc import Channel

SPLIT_BATCH_SIZE = 100
SPLIT_S = 120.0
SPLIT_ATTEMPTS = 5
LIMIT_S = 60.0


def split_regions(members: dict[str, dict[str, Any]], keys: list[bytes]) -> None:
    """Split regions at the given keys through PD."""

    async def split() -> None:
        channel = Channel(*split_address(members[pd_leader(members)]["addresses"]["client"]))
        try:
            cluster_id = (await channel.unary(services.PD.GetMembers, pdpb.GetMembersRequest())).header.cluster_id
            for start in range(0, len(keys), SPLIT_BATCH_SIZE):
                await _split_at(channel, cluster_id, keys[start : start + SPLIT_BATCH_SIZE])
        finally:
            channel.close()

    if keys:
        asyncio.run(split())


async def _split_at(channel: Channel, cluster_id: int, keys: list[bytes]) -> None:
    """Split regions at one batch of keys. Retry, because PD fails to split a region while it is being moved."""
    request = pdpb.SplitRegionsRequest(header=pdpb.RequestHeader(cluster_id=cluster_id), split_keys=keys, retry_limit=3)
    for _ in range(SPLIT_ATTEMPTS):
        answer = await channel.unary(services.PD.SplitRegions, request, timeout_s=SPLIT_S)
        if answer.finished_percentage == 100:
            return
    raise BenchFailed(f"only {answer.finished_percentage} % of the regions were split")


def balance_leaders(members: dict[str, dict[str, Any]]) -> None:
    """Transfer region leaders until they are spread evenly across the stores."""
    pd = f"http://{pd_addresses(members)[0]}/pd/api/v1"
    ids = sorted(store["store"]["id"] for store in get_json(f"{pd}/stores")["stores"])
    deadline = time.monotonic() + LIMIT_S
    while time.monotonic() < deadline:
        regions = sorted(get_json(f"{pd}/regions")["regions"], key=lambda region: str(region["start_key"]))
        wanted = {region["id"]: ids[number % len(ids)] for number, region in enumerate(regions)}
        wrong = [region["id"] for region in regions if region["leader"]["store_id"] != wanted[region["id"]]]
        if not wrong:
            return
        for region in wrong:
            step = {"name": "transfer-leader", "region_id": region, "to_store_id": wanted[region]}
            with suppress(urllib.error.HTTPError):  # PD is already scheduling this region, so retry later
                post_json(f"{pd}/operators", step)
        time.sleep(0.2)
    raise BenchFailed(f"timed out balancing leaders after {LIMIT_S:g} s; transfers remaining: {len(wrong)}")


def stores(members: dict[str, dict[str, Any]]) -> list[dict[str, Any]]:
    return [row for row in members.values() if row["role"] == "tikv"]


def get_json(url: str) -> Any:
    """Fetch JSON from a URL. Retry on status 503, which PD returns while it has no leader."""
    deadline = time.monotonic() + LIMIT_S
    while True:
        try:
            return json.load(urllib.request.urlopen(url, timeout=30))
        except urllib.error.HTTPError as error:
            if error.code != 503 or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def post_json(url: str, document: dict[str, Any]) -> None:
    request = urllib.request.Request(url, json.dumps(document).encode(), {"Content-Type": "application/json"})
    urllib.request.urlopen(request, timeout=30).close()


def pd_leader(members: dict[str, dict[str, Any]]) -> str:
    return str(get_json(f"http://{pd_addresses(members)[0]}/pd/api/v1/leader")["name"])
