"""Take a survey: read PD and every member, then watch the suspicious members for a few seconds."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from heapq import nlargest

from drillyard.health.checks import HealthCheck
from drillyard.health.findings import metrics
from drillyard.health.findings.applications import OLD_TRANSACTION_S
from drillyard.health.findings.disks import PD_HUNG_S, PD_WARNING_S, needs_another_fsync
from drillyard.health.findings.metrics import MetricWindow
from drillyard.health.findings.network import SLOW_LINK_S, round_trips_by_member
from drillyard.health.findings.overload import is_under_pressure
from drillyard.health.findings.survey import Survey, SurveyedJob, SurveyedMember
from drillyard.model.links import CLIENTS
from drillyard.model.observation import SILENT_STATES
from drillyard.model.topology import Role
from drillyard.operations.survey.pd_state import add_pd_state, read_large_regions, read_traffic
from drillyard.operations.survey.source import LONG_TIMEOUT_S, SurveySource, essential_timeout_s, or_none

WINDOW_S = 2.0
MAX_CONCURRENT_MEMBERS = 32  # bounds the memory for metrics pages, which take a megabyte each
THOROUGHLY_TESTED_STORES, LARGE_CLUSTER_MEMBERS = 16, 100
MAX_SUSPECT_REGIONS = 16


async def take_survey(source: SurveySource, known: Survey) -> Survey:
    """Complete a survey that has only the members and the results of the health checks."""
    return await _Surveyor(source, essential_timeout_s(known)).run(known)


class _Surveyor:
    def __init__(self, source: SurveySource, scrape_timeout_s: float) -> None:
        self._scrape_timeout_s = scrape_timeout_s
        self._source = source
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_MEMBERS)
        self._time = asyncio.get_running_loop().time
        self._first_scrape_at: dict[str, float] = {}

    async def run(self, survey: Survey) -> Survey:
        source = self._source
        survey, scraped = await asyncio.gather(
            add_pd_state(source, survey), asyncio.gather(*map(self._scrape_first, survey.members))
        )
        members = zip(survey.members, scraped, strict=True)
        survey = replace(
            survey,
            members=tuple(replace(one, metrics=window, clock_offset_s=offset_s) for one, (window, offset_s) in members),
        )
        peers = _choose_peers(survey)
        inspected, ahead_s, transactions, jobs, sizes = await asyncio.gather(
            asyncio.gather(*(self._inspect(survey, one, peers.get(one.name, [])) for one in survey.members)),
            or_none(self._read_timestamp_skew(survey)),
            or_none(source.transactions(_regions_with_oldest_locks(survey)), LONG_TIMEOUT_S),
            or_none(self._read_jobs()),
            or_none(read_large_regions(source, survey)),
        )
        inspected = await self._test_doubtful_links(replace(survey, members=tuple(inspected)), peers)
        traffic = await or_none(read_traffic(source)) if any(map(is_under_pressure, inspected)) else None
        return replace(
            survey,
            members=tuple(inspected),
            timestamps_ahead_s=ahead_s or 0.0,
            transactions=transactions or (),
            unread=(*survey.unread, "locks") if transactions is None else survey.unread,
            jobs=jobs or (),
            traffic=traffic or {},
            region_sizes_mib=sizes or {},
        )

    async def _scrape(self, member: SurveyedMember) -> tuple[metrics.Samples, float | None]:
        async with self._slots:
            text, offset_s = await or_none(self._source.metrics(member.name), self._scrape_timeout_s) or ("", None)
        return metrics.parse_metrics(text), offset_s

    async def _scrape_first(self, member: SurveyedMember) -> tuple[MetricWindow, float | None]:
        samples, offset_s = await self._scrape(member) if member.is_active else ({}, None)
        self._first_scrape_at[member.name] = self._time()
        return MetricWindow(samples, samples), offset_s

    async def _inspect(self, survey: Survey, member: SurveyedMember, peers: list[str]) -> SurveyedMember:
        if not member.is_active:
            return member
        async with self._slots:
            trips, settings = await asyncio.gather(
                or_none(self._source.round_trips(member.name, peers), LONG_TIMEOUT_S),
                or_none(self._source.settings(member.name)),
            )
        member = replace(
            member, round_trips_s=trips or {}, settings=settings or {}, is_unread=not member.metrics.before
        )
        began = self._first_scrape_at[member.name]
        # On a large cluster, waiting for a free slot makes up the rest of the window.
        due_at = began + (WINDOW_S if len(survey.members) < LARGE_CLUSTER_MEMBERS else WINDOW_S / 2)
        while member.metrics.before and _needs_another_scrape(survey, member):
            await asyncio.sleep(due_at - self._time())
            samples, _ = await self._scrape(member)
            if not samples:
                return replace(member, is_unread=True)
            member = replace(member, metrics=MetricWindow(member.metrics.before, samples, self._time() - began))
            due_at = self._time() + WINDOW_S / 2
        return member

    async def _test_doubtful_links(self, survey: Survey, tested: Mapping[str, list[str]]) -> list[SurveyedMember]:
        more_peers = _choose_more_peers(survey, tested)

        async def test(member: SurveyedMember) -> SurveyedMember:
            if not (peers := more_peers.get(member.name)):
                return member
            async with self._slots:
                trips = await or_none(self._source.round_trips(member.name, peers), LONG_TIMEOUT_S)
            return replace(member, round_trips_s={**(trips or {}), **member.round_trips_s})

        return await asyncio.gather(*map(test, survey.members)) if more_peers else list(survey.members)

    async def _read_timestamp_skew(self, survey: Survey) -> float | None:
        return await self._source.timestamps_ahead_s(survey.pd_leader.name) if survey.pd_leader else None

    async def _read_jobs(self) -> tuple[SurveyedJob, ...]:
        return tuple(
            SurveyedJob(job["name"], recent["succeeded"], recent["failed"], job["latest_errors"][-1]["error"])
            for job in await self._source.jobs()
            if (recent := job.get("last_30_s")) and job["latest_errors"] and job["state"] == "running"
            # If timestamp requests fail, the job's other errors are not its own fault.
            if not any(calls["failed"] for calls in recent.get("timestamp_calls", {}).values())
        )


def _choose_peers(survey: Survey) -> Mapping[str, list[str]]:
    """Return the members to which each store measures round trips.

    Every store tests the next one, so each is at one end of at least two tested links. The first few stores, and those
    that PD does not hear from, also test a second store and the PD leader.
    """
    stores, peers = [store for store in survey.stores if store.is_active], {}
    leader = [survey.pd_leader.name] if survey.pd_leader else []
    for at, store in enumerate(stores):
        following = [one.name for one in (*stores[at + 1 :], *stores[:at])[:2]]
        is_thorough = at < THOROUGHLY_TESTED_STORES or store.store.state in SILENT_STATES
        peers[store.name] = following + leader if is_thorough else following[:1]
    return peers


def _choose_more_peers(survey: Survey, tested: Mapping[str, list[str]]) -> Mapping[str, list[str]]:
    """Return further peers for the stores that tested only one link, and have no fast link in either direction.

    Their neighbours could be the slow ones. They also test the PD leader and two stores that are likely to be close.
    """
    fast = {name for name, times in round_trips_by_member(survey).items() if min(times) <= SLOW_LINK_S}
    responding = [store for store in survey.stores if store.round_trips_s.get(CLIENTS) is not None]
    leader = [survey.pd_leader.name] if survey.pd_leader else []

    def closest_to(store: SurveyedMember) -> list[str]:
        others = (one for one in responding if one is not store and one.name not in tested[store.name])
        labels = store.store.labels.items()
        ranked = nlargest(2, others, key=lambda one: (len(labels & one.store.labels.items()), one.name in fast))
        return [one.name for one in ranked]

    doubtful = (store for store in responding if len(tested[store.name]) == 1 and store.name not in fast)
    return {store.name: closest_to(store) + leader for store in doubtful}


def _regions_with_oldest_locks(survey: Survey) -> list[int]:
    """A lock holds back its region's resolved timestamp, and each store reports the region that is furthest behind."""
    windows = sorted((one.metrics for one in survey.stores), key=lambda one: -one.highest(metrics.RESOLVED_TS_GAP))
    behind = (one for one in windows if one.highest(metrics.RESOLVED_TS_GAP) > 1000 * OLD_TRANSACTION_S)
    return [region for one in behind if (region := int(one.highest(metrics.RESOLVED_TS_REGION)))][:MAX_SUSPECT_REGIONS]


def _needs_another_scrape(survey: Survey, member: SurveyedMember) -> bool:
    window = member.metrics
    if member.role is Role.TIKV:
        return not window.seconds and (metrics.has_ever_struggled(window.before) or member.store.state in SILENT_STATES)
    # PD syncs only every few seconds, so wait for its next fsync.
    is_failing = survey.failed_check in (HealthCheck.PD_QUORUM, HealthCheck.TIMESTAMPS)
    is_suspect = (is_failing and window.highest(metrics.IS_ETCD_LEADER) > 0) or metrics.has_slow_samples(
        window.before, metrics.WAL_FSYNC, PD_WARNING_S
    )
    return is_suspect and needs_another_fsync(member) and window.seconds < PD_HUNG_S
