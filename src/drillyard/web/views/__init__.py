"""Reads what a dashboard view shows, when the view asks for it. Nothing here changes the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.oversized import shorten
from drillyard.actions.requests import Outcome, Policy
from drillyard.actions.table import action_named
from drillyard.errors import DrillyardError, Misuse
from drillyard.inputs.records import convert
from drillyard.watch.metric_history import MAX_SCRAPED_MEMBERS, scrape_unrecorded
from drillyard.web.views import logs, metrics, settings
from drillyard.web.views.pd_tables import PdTables

# About how many requests an action makes to PD. Each also rediscovers the members of an attached cluster.
_PD_REQUESTS, _DISCOVERY_REQUESTS = {"pd-get": 3, "config": 1, "schedulers": 4, "pd-members": 6, "etcd-status": 2}, 6
_PD_PATHS = ("/operators", "/gc/safepoint", "/stores/limit", "/config/rules")
ACTION_TIMEOUT_S = 15.0  # a read that hangs occupies one of the browser's few connections


@dataclass(frozen=True, slots=True)
class _Query:
    members: list[str] = field(default_factory=list)
    text: str = ""  # a search, a metric's name, a source of settings or a start key
    label: str = ""  # a metric's labels, or the lowest log level
    path: str = ""
    last_s: float = 300.0
    since: float | None = None  # a Unix time, instead of `last_s`


class ViewReader:
    """Views read through `cluster`, whose member list the health checks keep up to date.

    A failed request to PD is not retried, because the view shows the error and reads again by itself.
    """

    def __init__(self, cluster: ClusterAccess, executor: ActionExecutor, is_large: Callable[[], bool]) -> None:
        self._executor = ActionExecutor(executor.cluster.without_pd_retries(), Policy.LOOK)
        self._cluster = cluster.without_pd_retries()
        self._pd = PdTables(self._cluster, is_large)
        self._logs = logs.LogReader(cluster)
        self._scrape_lock = asyncio.Lock()  # a view asks for many charts of the same members at once

    async def read(self, name: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Read a view's data or run a read-only action. A failure is part of what the view shows."""
        try:
            if name.startswith("view:"):
                return {"data": await self._read_view(name, convert(arguments, _Query, name))}
            if action_named(name).changes:
                raise Misuse(f"{name} changes the cluster", "send it to `act`")
            await self._pd.wait_for_budget(_PD_REQUESTS.get(name, 0) + _DISCOVERY_REQUESTS)
            async with asyncio.timeout(ACTION_TIMEOUT_S):
                result = await self._executor.call(name, arguments)
        except TimeoutError:
            return {"error": f"no response within {ACTION_TIMEOUT_S:g} s"}
        except DrillyardError as error:
            return {"error": shorten(error.problem)}
        if result.outcome is not Outcome.DONE:
            return {"error": result.why}
        return {"data": result.value, "note": result.truncated}

    async def _read_view(self, name: str, query: _Query) -> Any:
        cluster = self._cluster
        await cluster.connect()
        members = [cluster.member(member) for member in query.members]
        match name.removeprefix("view:"):
            case "stores":
                return await self._pd.stores()
            case "regions":
                return await self._pd.regions(query.text)
            case "pd" if query.path in _PD_PATHS:
                return await self._pd.get(query.path)
            case "logs":
                return await logs.search_logs(self._logs, members, query.text, query.label)
            case "settings":
                return await settings.compare_settings(cluster, query.text, self._pd)
            case "metric-names":
                return await metrics.list_metrics(cluster, members)
            case "metric":
                del members[MAX_SCRAPED_MEMBERS:]
                async with self._scrape_lock:
                    await scrape_unrecorded(cluster, members)
                last_s = query.last_s if query.since is None else cluster.clock.now() - query.since
                return await metrics.read_metric(cluster, members, query.text, query.label, last_s)
        raise Misuse(f"unknown view {name!r:.60}")
