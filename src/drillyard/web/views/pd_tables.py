"""Reads stores and regions from PD for the dashboard's tables.

On a large cluster, the dashboard runs the health checks less than half as often as `watch` does. The reads of all its
views share a budget that fits into what this saves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from drillyard.access import ClusterAccess
from drillyard.clients import response_parsing
from drillyard.clients.pd_throttling import RegionBudget, SharedRead
from drillyard.errors import Misuse, WrongState
from drillyard.inputs.quantities import parse_bytes
from drillyard.model.topology import Role

REQUESTS_PER_S, REQUEST_BURST = 0.7, 30
STORE_LIST_LIFETIME_S = 10.0
SMALL_CLUSTER_REGIONS, PAGE_REGIONS = 1024, 50
ALL_STORES = "/stores?state=0&state=1&state=2"  # includes tombstones


class PdTables:
    def __init__(self, cluster: ClusterAccess, is_large: Callable[[], bool]) -> None:
        self._cluster = cluster
        self._is_large = is_large
        self._budget = RegionBudget(REQUESTS_PER_S, REQUEST_BURST)
        self.stores = SharedRead(self._read_stores, lambda _: STORE_LIST_LIFETIME_S if is_large() else 0.0)

    async def wait_for_budget(self, requests: int) -> None:
        if self._is_large():
            wait_s = self._budget.wait_s
            self._budget.spend(requests)
            await asyncio.sleep(wait_s)

    async def get(self, path: str) -> Any:
        """Read from PD. The usual client copes better with a fault, but also rediscovers an attached cluster."""
        if not self._is_large():
            return await self._cluster.pd.read_from_any_member(path)
        await self.wait_for_budget(1)
        for pd in self._cluster.deployment.members_with_role(Role.PD):
            if pd.running and not (pd.paused or pd.unreachable):
                return (await self._cluster.ask(pd, "GET", f"/pd/api/v1{path}")).json_or_raise()
        raise WrongState("no PD member is responding")

    async def _read_stores(self) -> list[dict[str, Any]]:
        rows = []
        for entry in response_parsing.as_list((await self.get(ALL_STORES)).get("stores") or []):
            store = response_parsing.parse_store(entry)
            used = parse_bytes(entry.get("status", {}).get("used_size", "0B"))
            sizes = {"capacity": store.capacity, "available": store.available, "used_size": used}
            rows.append(entry["store"] | entry.get("status", {}) | sizes | {"last_heartbeat": store.last_heartbeat})
        return rows

    async def regions(self, start_hex: str) -> dict[str, Any]:
        """Return all regions of a small cluster, or one page of a large one. `next` is where the next page starts."""
        try:
            start = quote(bytes.fromhex(start_hex), safe="")
        except ValueError:
            raise Misuse("the start key must be hexadecimal, as pd-ctl shows it") from None
        limit = PAGE_REGIONS if self._is_large() else SMALL_CLUSTER_REGIONS
        found = (await self.get(f"/regions/key?key={start}&limit={limit}")).get("regions") or []
        return {"regions": found, "next": found[-1].get("end_key", "") if found else ""}
