"""The `expert` operator's cached view of the cluster.

A new view is created after each repair. A failed read returns `{}`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.session import OperatorSession

POLL_S, WAIT_TIMEOUT_S = 3.0, 240.0
SLOW_TIMESTAMP_MS = 100.0
TTL_RENEWAL_WAIT_S = 3.0


class CachedClusterView:
    def __init__(self, session: OperatorSession) -> None:
        self.session = session
        self._cache: dict[str, Any] = {}

    async def read(self, action: str, **arguments: Any) -> Any:
        if (key := f"{action} {arguments}") not in self._cache:
            self._cache[key] = (await self.session.act(action, **arguments)).value or {}
        return self._cache[key]

    async def run_action(self, action: str, **arguments: Any) -> Any:
        return (await self.session.act(action, **arguments)).value

    def diagnose(self, cause: str, subjects: Sequence[str] = ()) -> None:
        self.session.diagnose(cause, subjects)

    async def wait_until(self, is_so: Callable[[CachedClusterView], Awaitable[object]]) -> bool:
        """Poll the condition, with a fresh view each time, until it is true. Return False after `WAIT_TIMEOUT_S`."""
        for _ in range(int(WAIT_TIMEOUT_S / POLL_S)):
            if await is_so(CachedClusterView(self.session)):
                return True
            await asyncio.sleep(POLL_S)
        return False

    async def members(self, role: str, *states: str) -> list[dict[str, Any]]:
        listed = (await self.read("members")).get("members", ())
        return [one for one in listed if one["role"] == role and one["state"] in states]

    async def running_members(self, role: str) -> list[str]:
        return [one["name"] for one in await self.members(role, "running")]

    async def stores(self) -> dict[str, dict[str, Any]]:
        """Return PD's metadata and status for each store, keyed by member name."""
        listed = (await self.read("stores")).get("stores", ())
        return {one["member"]: one["store"] | one["status"] for one in listed}

    async def setting(self, section: str, key: str) -> Any:
        return (await self.read("config")).get(section, {}).get(key)

    async def log(self, member: str) -> str:
        return "\n".join(await self.read("logs", member=member, lines=300))

    async def jobs(self) -> list[dict[str, Any]]:
        return [one for one in (await self.read("clients")).get("jobs", ()) if "last_30_s" in one]

    async def metric(self, member: str, name: str) -> float:
        """Return the sum of the member's series that match `name`."""
        lines = await self.read("metrics", member=member, match=name)
        return sum(float(line.rpartition(" ")[2]) for line in lines)

    async def have_timestamps_failed(self) -> bool:
        calls = [one for job in await self.jobs() for one in job["last_30_s"].get("timestamp_calls", {}).values()]
        return any(call["failed"] or (call["max_ms"] or 0) > SLOW_TIMESTAMP_MS for call in calls)

    async def lasting_locks(self) -> list[dict[str, Any]]:
        """Return the transactions that hold locks in two readings, and whether their TTL has grown in between."""
        if not (before := {one["transaction"]: one["ttl_s"] for one in await self.read("locks", older_s=0)}):
            return []
        await asyncio.sleep(TTL_RENEWAL_WAIT_S)
        return [
            one | {"is_renewed": one["ttl_s"] > before[one["transaction"]]}
            for one in await self.run_action("locks", older_s=0) or ()
            if one["transaction"] in before
        ]

    async def has_no_leaders(self, store: str) -> bool:
        return not (await self.stores()).get(store, {}).get("leader_count")

    async def tolerates_failures(self) -> bool:
        return all((count or 0) >= 1 for count in (await self.read("members"))["may_fail"].values())


Problems = Mapping[str, tuple[str, ...]]  # cause -> subjects
# A repair gets the subjects of its cause, and all current problems.
Repair = Callable[[CachedClusterView, tuple[str, ...], Problems], Awaitable[Resolution]]
