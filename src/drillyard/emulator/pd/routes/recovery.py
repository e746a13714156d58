"""HTTP routes for `pd-ctl unsafe remove-failed-stores`. The listed stores are tombstoned before recovery starts."""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.answers import V1, HttpRefused, HttpRoute, Routes, answer_json, read_object
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb

PATH = f"{V1}/admin/unsafe/remove-failed-stores"
INVALID = "[PD:unsaferecovery:ErrUnsafeRecoveryInvalidInput]invalid input "
RUNNING = "[PD:unsaferecovery:ErrUnsafeRecoveryIsRunning]unsafe recovery is running"
TIMEOUT_S = 600
LONGEST_S = 1 << 32


class RecoveryRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("POST", PATH, cluster_handler=self._remove_failed),
            HttpRoute("GET", f"{PATH}/show", cluster_handler=_show),
        )

    async def _remove_failed(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        detects = wanted.get("auto-detect") is True
        failed = [] if detects else wanted.get("stores")
        if not isinstance(failed, list) or not all(_is_id(each) for each in failed):
            return answer_json("Store ids are invalid", 400)
        _refuse_second(leadership)
        if not detects and (mistake := self._mistake(failed, leadership)):
            return answer_json(INVALID + mistake, 500)
        for store_id in sorted(set(failed)):
            await self._settle(drillpb.PdCommand(bury_failed_store=store_id))
        _refuse_second(leadership)
        leadership.coordinator.begin_recovery(frozenset(failed), _timeout_s(wanted), leadership.clock.now_ns())
        leadership.carry_out()
        return answer_json("Request has been accepted.")

    def _mistake(self, failed: list[int], leadership: PdLeadership) -> str:
        for store_id in failed:
            store = self._cluster.stores.get(store_id)
            if store is None:
                return f"store {store_id} doesn't exist"
            if leadership.state_of(store) == "Up":
                return f"store {store_id} is up and connected"
        return "" if failed else "no store specified"


def _show(request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
    recovery = leadership.coordinator.recovery
    if recovery is None:
        return answer_json([{"info": "No on-going recovery."}])
    stages = recovery.show(leadership.clock.now_ns())
    leadership.carry_out()
    return answer_json(stages)


def _refuse_second(leadership: PdLeadership) -> None:
    if leadership.coordinator.is_recovering:
        raise HttpRefused(answer_json(RUNNING, 500))


def _timeout_s(wanted: dict[str, Json]) -> int:
    given = wanted.get("timeout")
    if isinstance(given, bool) or not isinstance(given, int | float):
        return TIMEOUT_S
    return int(max(0, min(given, LONGEST_S)))


def _is_id(value: Json) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0
