"""How the expert responds to an alert that a member is down or out of contact."""

from __future__ import annotations

import re
from typing import Any

from drillyard.drills.rulesets.shift.clusters import CACHE
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.operators import pd_leader, settings
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.drills.rulesets.shift.rules import FALSE_ALARM, MEMBER_DOWN, STORE_DISCONNECTED

RECENT_START_S = 60
_EMPTY, _CORRUPT = "duplicated store address", re.compile("corruption|checksum mismatch", re.IGNORECASE)


async def handle_member_alert(desk: Desk, member: str, rule: str) -> Duty:
    if member in desk.in_maintenance:
        return
    host = await desk.call("host", member=member)
    if host is None:
        await desk.diagnose("host-down", member)
        desk.follow_ups.append(_await_hardware_verdict(desk, member))
    elif host["state"] != "running":
        await _bring_back(desk, member, host)
    elif host["starts"] == 1 or host["started_ago_s"] > RECENT_START_S:
        await _check_running_store(desk, member, rule)
    yield 0


async def _bring_back(desk: Desk, member: str, host: dict[str, Any]) -> None:
    corrected = await settings.correct_file(desk, member) if member.startswith("tikv") else {}
    end = host["last_end"]
    if host["state"] == "paused":
        cause = "frozen"
    elif host["listeners"]:
        cause = "port-taken"
        await desk.call("kill_process", member=member, pid=host["listeners"][0]["pid"])
    elif end["out_of_memory"]:
        cause, size = "out-of-memory", settings.safe_cache_size(host["memory_limit_bytes"])
        await desk.call("edit_config", member=member, setting=CACHE, value=size)
    elif end["requested"]:
        cause = "stopped"
    elif end["how"].startswith("SIGKILL"):
        cause = "killed"
    elif not corrected and (cause := await _explain_failed_start(desk, member)) == "data-lost":
        return
    else:
        cause = "bad-config"
    await desk.call("service", member=member, command="restart" if cause == "frozen" else "start")
    await desk.diagnose(cause, member)
    if cause == "stopped" and member.startswith("tikv") and member in await desk.evicted_stores():
        await desk.end_eviction(member)


async def _explain_failed_start(desk: Desk, store: str) -> str:
    """Deal with what the comparison of files does not show: lost data, or an invalid cache size."""
    log = str(await desk.call("logs", member=store, lines=12))
    if _EMPTY not in log and not _CORRUPT.search(log):
        await desk.call("edit_config", member=store, setting=CACHE, value=str(desk.usual_settings.get(CACHE)))
        return "bad-config"
    await desk.diagnose("data-lost", store)
    desk.follow_ups.append(_replace_in_place(desk, store, is_empty=_EMPTY in log))
    return "data-lost"


async def _read_labels(desk: Desk, store: str) -> dict[str, str]:
    found = await desk.pd("GET", f"/store/<{store}>")
    return {label["key"]: label["value"] for label in found["store"]["labels"]} if found else {}


async def _replace_in_place(desk: Desk, store: str, *, is_empty: bool) -> Duty:
    while not (labels := await _read_labels(desk, store)):
        yield 10
    await desk.pd("DELETE", f"/store/<{store}>?force=true")
    if not is_empty:
        await desk.call("delete_files", member=store, pattern="data/*")
    await desk.call("service", member=store, command="start")
    yield 0
    while not await desk.pd("POST", f"/store/<{store}>/label", labels):
        yield 10


async def _check_running_store(desk: Desk, store: str, rule: str) -> None:
    if rule == STORE_DISCONNECTED:
        if desk.now < desk.pd_settles_at:  # a faulty PD leader misses every store's heartbeats
            return
        links = await desk.call("ping", member=store) or {}
        pds = [name for name in links if name.startswith("pd") and not desk.was_down_recently(name)]
        if cut := [name for name in pds if not links[name]["reachable"]]:
            await pd_leader.transfer_away_from(desk, cut[0])
            await desk.diagnose("link-cut", store)
            return
        if await settings.correct_running_store(desk, store):
            await desk.diagnose("bad-config", store)
            return
    await desk.diagnose(FALSE_ALARM, store)


async def _await_hardware_verdict(desk: Desk, store: str) -> Duty:
    while not any(
        store in page["members"] and wording.is_worded_as(page, *wording.HOST_IS_LOST) for page in desk.pages
    ):
        if f"{MEMBER_DOWN}/{store}" not in desk.firing:
            return
        yield 10
    while not (labels := await _read_labels(desk, store)):
        yield 10
    for spare in await desk.call("add_store") or ():
        yield 0
        while not await desk.pd("POST", f"/store/<{spare}>/label", {"zone": labels["zone"], "host": spare}):
            yield 10
    await desk.pd("DELETE", f"/store/<{store}>")
    yield 0
    await desk.unblock_scheduling()
