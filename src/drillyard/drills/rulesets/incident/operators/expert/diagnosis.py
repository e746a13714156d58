"""Apply the rules of `verify` to a survey that is taken with an operator's actions."""

from __future__ import annotations

import asyncio
import re
import signal
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.health.causes.cause import NO_DATA_LOST, Cause
from drillyard.health.causes.exit_diagnosis import diagnose_exit, find_rejected_store_id
from drillyard.health.causes.progress import is_loading_regions
from drillyard.health.checks import HealthCheck
from drillyard.health.exits import ExitedMember
from drillyard.health.findings import metrics
from drillyard.health.findings.rules import find_all
from drillyard.health.findings.survey import Survey, SurveyedHost, SurveyedMember, SurveyedTransaction, TemporarySetting
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.topology import Role
from drillyard.operations.survey.collect import take_survey
from drillyard.operations.survey.pd_state import ALL_STORES
from drillyard.operations.survey.source import or_none
from drillyard.system.waiting import Clock

# The action `metrics` returns only the series that match, so each entry costs one call.
STORE_METRICS = (metrics.APPEND_LOG, metrics.SLOW_SCORE, metrics.LEVEL_FILES, metrics.QUOTA_DELAY)
PD_METRICS = ("etcd_",)


async def find_problems(view: CachedClusterView) -> Problems:
    rows = (await view.read("members")).get("members", ())
    stores = (await or_none(view.read("pd-get", path=ALL_STORES)) or {}).get("stores", ())
    inspected = [await _inspect_member(view, row, stores) for row in rows]
    causes, failed_check = [cause for _, cause in inspected if cause], ""
    if await view.have_timestamps_failed():
        failed_check = HealthCheck.TIMESTAMPS
        running = (pd for pd in (await view.read("pd-members")).get("members", ()) if pd["state"] == "running")
        causes += [_observed("not-serving", pd["name"]) for pd in running if "names_leader" not in pd]
    known = Survey(tuple(member for member, _ in inspected), failed_check, tuple(causes))
    problems: dict[str, tuple[str, ...]] = {}
    for finding in find_all(await take_survey(_SessionSource(view), known)):
        problems[finding.cause] = tuple(dict.fromkeys((*problems.get(finding.cause, ()), *finding.subjects)))
    return problems


def _observed(cause: str, member: str) -> Cause:
    return Cause(cause, f"{member} is {cause}", NO_DATA_LOST, "", (member,))


async def _inspect_member(
    view: CachedClusterView, row: Mapping[str, Any], stores: Sequence[Any]
) -> tuple[SurveyedMember, Cause | None]:
    """Describe a row of the action `members`, and say why the member is not running."""
    name, role = row["name"], Role(row["role"])
    address = next((one["store"]["address"] for one in stores if one["store"]["id"] == row["store_id"]), "")
    member = SurveyedMember(name, role, address, is_active=row["state"] == "running")
    if row["state"] == "paused":
        return member, _observed("paused", name)
    if "host" in row.get("ended", ""):
        return replace(member, host=SurveyedHost(is_down=True)), None
    if member.is_active and role is Role.PD:
        return member, None
    log = tuple((await view.log(name)).splitlines())
    if member.is_active:
        return replace(member, host=SurveyedHost(is_loading=is_loading_regions(log, Clock().now()))), None
    if not (host := await view.read("host", member=name)).get("last_end"):
        return member, None
    exited = ExitedMember(DeployedMember(name, role, exit=_parse_exit(host["last_end"])), log)
    others = tuple(one["path"] for one in host["directories"] if not one["is_data_dir"] and one["files"])
    facts = SurveyedHost(rejected_store_id=find_rejected_store_id(exited), other_data_dirs=others)
    flag = re.search(r"--advertise-addr[= ](\S+)", " ".join(host["flags"]))  # `members` has no ID for a tombstone
    return replace(member, address=flag[1] if flag else address, host=facts), diagnose_exit(exited)


def _parse_exit(end: Mapping[str, Any]) -> Exit:
    code = re.fullmatch(r"exit code (\d+)", end["how"])
    number, at = signal.Signals.__members__.get(end["how"]), Clock().now() - end["ago_s"]
    return Exit(int(code[1]) if code else None, number, end["requested"], at, is_oom=end["out_of_memory"])


class _SessionSource:
    """A `SurveySource` that skips the facts for which the expert has no repair, to save calls."""

    def __init__(self, view: CachedClusterView) -> None:
        self._view = view

    def now(self) -> float:
        return Clock().now()

    async def pd_get(self, path: str) -> Any:
        return await self._view.read("pd-get", path=path)

    async def count_regions(self, check: str) -> int:
        return int((await self.pd_get(f"/regions/check/{check}"))["count"])

    async def temporary_settings(self) -> Mapping[str, TemporarySetting]:
        return {}

    async def region_label_rules(self) -> Sequence[Mapping[str, Any]]:
        return ()

    async def metrics(self, member: str) -> tuple[str, None]:
        names = PD_METRICS if member in await self._view.running_members("pd") else STORE_METRICS
        pages = await asyncio.gather(*(self._view.run_action("metrics", member=member, match=name) for name in names))
        return "\n".join(line for page in pages for line in page or ()), None

    async def settings(self, member: str) -> Mapping[str, Any]:
        return {}

    async def round_trips(self, member: str, peers: Sequence[str]) -> Mapping[str, float | None]:
        pings = await self._view.read("ping", member=member) if peers else {}
        return {peer: ping["min_ms"] / 1000 if ping["reachable"] else None for peer, ping in pings.items()}

    async def timestamps_ahead_s(self, pd_leader: str) -> float | None:
        ahead_s: float | None = (await self._view.read("pd-members"))["timestamps_ahead_s"]
        return ahead_s

    async def transactions(self, suspect_regions: Sequence[int]) -> tuple[SurveyedTransaction, ...]:
        return tuple(
            SurveyedTransaction(one["age_s"], one["ttl_s"], one["is_renewed"])
            for one in await self._view.lasting_locks()
        )

    async def jobs(self) -> Sequence[Mapping[str, Any]]:
        return await self._view.jobs()
