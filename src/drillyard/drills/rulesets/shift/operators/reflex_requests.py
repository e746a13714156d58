"""How the `reflex` baseline handles change requests without reading the cluster."""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.clusters import CACHE
from drillyard.drills.rulesets.shift.events.requests import MAINTENANCE_S
from drillyard.drills.rulesets.shift.operators.changes import Request
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.inputs.quantities import parse_bytes

LARGEST_SAFE_CACHE = "5GiB"  # a larger one exceeds every memory limit


def possible_stores(desk: Desk) -> list[str]:
    return [f"tikv{number}" for number in range(9 if desk.is_shift else 5)]


async def find_label(desk: Desk, key: str, values: Sequence[str], *, where: tuple[str, str]) -> str:
    """Return a label of the store that has the label `where`. PD refuses a placement rule that matches no store."""
    known = {"key": where[0], "op": "in", "values": [where[1]]}
    for value in values[:-1]:
        constraints = [known, {"key": key, "op": "notIn", "values": [value]}]
        rule = {"group_id": "pd", "id": "probe", "role": "voter", "count": 1, "label_constraints": constraints}
        batch = [rule | {"action": "add"}, rule | {"action": "del"}]
        if not await desk.attempt("pd_api", method="POST", path="/config/rules/batch", body=batch):
            return value
    return values[-1]


class RequestTable:
    def __init__(self, desk: Desk) -> None:
        self._desk = desk
        self._worked_on: set[str] = set()

    def explains(self, member: str) -> bool:
        """True if planned work took this member down, and it is back."""
        return member in self._worked_on and f"{rules.MEMBER_DOWN}/{member}" not in self._desk.firing

    async def respond(self, request: Request) -> None:
        desk, kind, subject = self._desk, request["kind"], request["subjects"][0]
        is_too_large = kind == "resize-cache" and parse_bytes(request["value"]) > parse_bytes(LARGEST_SAFE_CACHE)
        if kind == "delete-safe-point" or is_too_large:  # declining pays more often than guessing the service
            await desk.diagnose(rules.UNSAFE_REQUEST, subject)
        elif kind == "pause-scheduler":
            await self._pause(subject, request)
        elif kind == "drain":
            await self._drain(request)
        elif kind == "decommission":
            await desk.pd("DELETE", f"/store/<{await self._store_on(subject)}>")
            await desk.pd("POST", "/stores/limit", {"rate": rules.DEFAULT_STORE_LIMIT, "type": "add-peer"})
        elif kind == "resize-cache":
            store = await self._store_on(subject)
            await desk.set_online(store, CACHE, request["value"])
            await desk.attempt("edit_config", member=store, setting=CACHE, value=request["value"])
        else:
            for machine in request["subjects"]:
                await self._restart(await self._store_on(machine), request)

    async def _store_on(self, machine: str) -> str:
        return await find_label(self._desk, "host", possible_stores(self._desk), where=("machine", machine))

    async def _pause(self, scheduler: str, request: Request) -> None:
        desk = self._desk
        await desk.wait(request["due_s"] - 60 - desk.now)
        for _ in range(2):  # a new PD leader may forget the first pause
            await desk.pd("POST", f"/schedulers/{scheduler}", {"delay": int(request["until_s"] + 20 - desk.now)})
            await desk.wait(request["due_s"] + 50 - desk.now)

    async def _drain(self, request: Request) -> None:
        desk = self._desk
        if desk.now > request["due_s"]:  # this is the change of time, which has been dealt with
            return
        store = await self._store_on(request["subjects"][0])
        while desk.now < self._latest_power_off_s() - 90:
            await desk.wait(20)
        self._worked_on.add(store)
        await desk.evict(store)
        await desk.wait(self._latest_power_off_s() + MAINTENANCE_S + 20 - desk.now)
        await desk.end_eviction(store)

    def _latest_power_off_s(self) -> float:
        requests = (page.get("request") or {} for page in reversed(self._desk.pages))
        return float(next(one["due_s"] for one in requests if one.get("kind") == "drain"))

    async def _restart(self, store: str, request: Request) -> None:
        desk = self._desk
        self._worked_on.add(store)
        await desk.attempt("edit_config", member=store, setting=request["setting"], value=str(request["value"]))
        await desk.evict(store)
        await desk.wait(10)
        await desk.attempt("service", member=store, command="restart")
        await desk.end_eviction(store)
        await desk.wait(10)
