"""The ways from operators' actions to a real deployment: the runtime operates members, PD answers over HTTP.

Use `hands_on` as an async context. PD's members pass requests on to their leader, so the first that answers will do.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from drillyard.access import Scope
from drillyard.clients.calls import NO_LEADER, REFUSED, STATUS, CallFailed
from drillyard.clients.http import HttpClient
from drillyard.clients.pd_elections import lacks_leader, schedulers, with_leader
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.flows import inspect, operate
from drillyard.judge.report import member_row
from drillyard.judge.survivability import Margin, survivability_of
from drillyard.model.deployment import Operation
from drillyard.model.observation import Observation, Probe, StoresSeen, store_at
from drillyard.model.topology import Role
from drillyard.operators.actions import Failed, MemberView, View
from drillyard.runtimes.contract import Reach
from drillyard.watch.observer import quick_look, recorded_cluster_id

PATIENCE_S = 5.0


@asynccontextmanager
async def hands_on(scope: Scope, name: str) -> AsyncIterator[ClusterHands]:
    deployment = await scope.runtime.deployment(name)
    async with scope.runtime.reach(deployment) as reach:
        yield ClusterHands(scope, name, reach)


class ClusterHands:
    def __init__(self, scope: Scope, name: str, reach: Reach) -> None:
        self._scope = scope
        self._name = name
        self._reach = reach
        self._operated: dict[str, tuple[float, float]] = {}  # each member's last operation: its beginning and end

    async def view(self) -> View:
        deployment = await self._scope.runtime.deployment(self._name)
        seen = await quick_look(self._scope.clock, deployment)
        found = survivability_of(seen)
        members = tuple(
            MemberView(row.name, row.role, row.state, _store_id(seen, member.address))
            for member, row in ((member, member_row(member)) for member in deployment.members)
        )
        critical = frozenset(loss.member for margin in (found.pd, found.tikv) for loss in margin.critical)
        return View(members, _spare(found.pd), _spare(found.tikv), critical)

    async def operate(self, member: str, operation: str) -> str:
        began = self._scope.clock.now()
        self._operated[member] = began, math.inf
        try:
            return (await operate.operate(self._scope, self._name, Operation(operation), member)).state
        except (Misuse, RuntimeRefusal) as refused:
            raise Failed(str(refused)) from refused
        finally:
            self._operated[member] = began, self._scope.clock.now()

    def was_operating(self, member: str, at: float) -> bool:
        """Whether the last operation on the member went on at this time."""
        began, ended = self._operated.get(member, (math.inf, math.inf))
        return began <= at <= ended

    async def pd(self, method: str, path: str, body: object = None) -> Any:
        """Waits for the end of an election, and for the schedulers of a new leader where the request is about them."""

        async def attempt() -> Any:
            if path.startswith("/scheduler"):
                names = await schedulers(partial(self._ask_pd, "GET"))
                if (method, path) == ("GET", "/schedulers"):
                    return names
            return await self._ask_pd(method, path, body)

        try:
            return await with_leader(attempt, self._scope.clock)
        except CallFailed as failed:
            raise Failed(failed.text) from failed

    async def _ask_pd(self, method: str, path: str, body: object = None) -> Any:
        """Raises CallFailed: NO_LEADER when PD has none, and enough members run to elect one."""
        deployment = await self._scope.runtime.deployment(self._name)
        self._reach.renew(deployment)
        running = [member for member in deployment.of_role(Role.PD) if member.running and not member.paused]
        problem, is_electing = "no PD runs", False
        for member in running:
            client = HttpClient(member.addresses["client"], self._reach.dial)
            try:
                answer = await client.send(method, f"/pd/api/v1{path}", body, timeout_s=PATIENCE_S)
            except CallFailed as failed:
                problem = failed.text
                if method != "GET" and failed.kind != REFUSED:
                    raise  # it may have been carried out
                continue
            finally:
                client.close()
            if answer.status == 200:
                return answer.json()
            problem = f"PD answers HTTP {answer.status}: {answer.text}"
            if answer.status < 500:
                raise CallFailed(STATUS, problem)
            is_electing = is_electing or lacks_leader(answer)
        raise CallFailed(
            NO_LEADER if is_electing and len(running) >= deployment.topology.pd_quorum else STATUS, problem
        )

    async def logs(self, member: str, lines: int) -> list[str]:
        return [line.text for line in await inspect.logs(self._scope, self._name, member, lines)][-lines:]

    async def metrics(self, member: str) -> str:
        deployment = await self._scope.runtime.deployment(self._name)
        self._reach.renew(deployment)
        addresses = deployment.member(member).addresses
        client = HttpClient(addresses.get("status") or addresses["client"], self._reach.dial)
        try:
            answer = await client.get("/metrics", timeout_s=PATIENCE_S)
        except CallFailed as failed:
            raise Failed(failed.text) from failed
        finally:
            client.close()
        return answer.body.decode(errors="replace")

    async def old_locks(self, older_s: float, *, ends: bool = False) -> list[dict[str, Any]]:
        from drillyard.clients.old_locks import end_transactions, old_locks
        from drillyard.clients.txn import TxnClient

        deployment = await self._scope.runtime.deployment(self._name)
        self._reach.renew(deployment)
        cluster_id = recorded_cluster_id(deployment) or 0
        client = TxnClient(deployment.pd_endpoints, dial=self._reach.dial, cluster_id=cluster_id)
        try:
            locks = await old_locks(client, older_s)
            if ends:
                await end_transactions(client, locks)
        except CallFailed as failed:
            raise Failed(failed.text) from failed
        finally:
            client.close()
        counts = Counter(lock.lock_version for lock in locks)
        first = {lock.lock_version: lock.key.decode(errors="backslashreplace") for lock in reversed(locks)}
        return [{"transaction": start, "keys": count, "first": first[start]} for start, count in counts.items()]


def _store_id(seen: Observation, address: str) -> int:
    listed = seen.answer_once(Probe.STORES, StoresSeen)
    store = store_at(listed.stores, address) if listed is not None else None
    return store.store_id if store is not None else 0


def _spare(margin: Margin) -> int | None:
    return -1 if margin.lost.count else margin.may_fail
