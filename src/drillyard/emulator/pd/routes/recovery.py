"""HTTP routes for `pd-ctl unsafe remove-failed-stores`. The listed stores are tombstoned before recovery starts."""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import V1, HttpRefused, HttpRoute, RouteGroup, json_response, read_object
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb

PATH = f"{V1}/admin/unsafe/remove-failed-stores"
INVALID = "[PD:unsaferecovery:ErrUnsafeRecoveryInvalidInput]invalid input "
RUNNING = "[PD:unsaferecovery:ErrUnsafeRecoveryIsRunning]unsafe recovery is running"
TIMEOUT_S = 600
MAX_TIMEOUT_S = 1 << 32


class RecoveryRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("POST", PATH, cluster_handler=self._remove_failed_stores),
            HttpRoute("GET", f"{PATH}/show", cluster_handler=_get_recovery_status),
        )

    async def _remove_failed_stores(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        detects = wanted.get("auto-detect") is True
        failed = [] if detects else wanted.get("stores")
        if not isinstance(failed, list) or not all(_is_id(each) for each in failed):
            return json_response("Store ids are invalid", 400)
        _reject_if_recovering(leadership)
        if not detects and (mistake := self._validate_failed_stores(failed, leadership)):
            return json_response(INVALID + mistake, 500)
        reports = leadership.coordinator.reports
        for store_id in sorted(set(failed)):
            reports.frozen_totals.setdefault(store_id, reports.totals(self._cluster)[store_id])
            await self._submit_command(drillpb.PdCommand(bury_failed_store=store_id))
        _reject_if_recovering(leadership)
        leadership.coordinator.begin_recovery(frozenset(failed), _parse_timeout_s(wanted), leadership.clock.now_ns())
        leadership.flush_output()
        return json_response("Request has been accepted.")

    def _validate_failed_stores(self, failed: list[int], leadership: PdLeadership) -> str:
        for store_id in failed:
            store = self._cluster.stores.get(store_id)
            if store is None:
                return f"store {store_id} doesn't exist"
            if leadership.store_state(store) == "Up":
                return f"store {store_id} is up and connected"
        return "" if failed else "no store specified"


def _get_recovery_status(request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
    recovery = leadership.coordinator.recovery
    if recovery is None:
        return json_response([{"info": "No on-going recovery."}])
    stages = recovery.progress_report(leadership.clock.now_ns())
    leadership.flush_output()
    return json_response(stages)


def _reject_if_recovering(leadership: PdLeadership) -> None:
    if leadership.coordinator.is_recovering:
        raise HttpRefused(json_response(RUNNING, 500))


def _parse_timeout_s(wanted: dict[str, Json]) -> int:
    given = wanted.get("timeout")
    if isinstance(given, bool) or not isinstance(given, int | float):
        return TIMEOUT_S
    return int(max(0, min(given, MAX_TIMEOUT_S)))


def _is_id(value: Json) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0
