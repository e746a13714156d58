"""Add to a survey how the previous runs of recently started members ended, and what machines those members have.

A container runtime knows how a member exited. On an attached cluster, the member's log is searched.
"""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass, replace

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.clients.diagnostics import DiagnosticsClient, LogExcerpt, to_ms
from drillyard.health.findings.recent_restarts import RECENT_S, find_late_starters, start_time_of
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.health.previous_runs import (
    SHUTDOWN_PATTERN,
    START_PATTERN,
    PreviousRun,
    RunEnding,
    is_start,
    is_start_preamble,
    judge_ending,
)
from drillyard.model.member import DeployedMember
from drillyard.operations.explain_failure import fetch_log_tails

TIMEOUT_S, PATIENT_TIMEOUT_S = 3.0, 20.0  # for all searches of one member's log; `watch` can afford to wait
RETRY_AFTER_S = 300.0
START_SLACK_S = 60.0  # between a process's start time and its first log line
MAX_RECOVERY_S = 900.0  # PD lists the time at which a store had opened its data, which is after that line
SHUTDOWN_S = 600.0  # how long before a run's last line its shutdown may have begun
MAX_MARKERS, LAST_LINES = 1000, 100
SAME_START_S = 2.0  # a start time that is derived from the host's uptime varies a little


@dataclass(frozen=True, slots=True)
class _Lookup:
    started_at: float
    run: PreviousRun | None
    expires_at: float = math.inf


class RestartHistory:
    """Remembers the results between surveys, so that a log is searched once for each start of its member."""

    def __init__(self, timeout_s: float = TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._lookups: dict[str, _Lookup] = {}

    async def add_to(self, survey: Survey, cluster: ClusterAccess) -> Survey:
        late = find_late_starters(survey)
        runs = await asyncio.gather(*(self._look_up(one, cluster) for one in late))
        by_name = {one.name: run for one, run in zip(late, runs, strict=True)}
        return replace(
            survey, members=tuple(replace(one, previous_run=by_name.get(one.name)) for one in survey.members)
        )

    async def _look_up(self, member: SurveyedMember, cluster: ClusterAccess) -> PreviousRun | None:
        started_at, now = start_time_of(member), cluster.clock.now()
        known = self._lookups.get(member.name)
        is_same_start = known is not None and abs(known.started_at - started_at) < SAME_START_S
        if known is not None and is_same_start and now < known.expires_at:
            return known.run
        process, expires_at = cluster.member(member.name), math.inf
        if not process.serves_its_log:
            return await _read_recorded_exit(cluster, process)
        try:
            async with asyncio.timeout(self._timeout_s):
                run = await search_previous_run(DiagnosticsClient(member.address, cluster.resolve_address), started_at)
        except (CallFailed, TimeoutError) as failure:
            why = failure.text if isinstance(failure, CallFailed) else "the search of its log timed out"
            run, expires_at = PreviousRun(RunEnding.UNKNOWN, why), now + RETRY_AFTER_S
        if run is not None and run.ending is RunEnding.UNKNOWN:  # count the starts that earlier surveys have seen
            earlier = known.run.starts if known is not None and known.run is not None else ()
            run = replace(run, starts=earlier if is_same_start else (*earlier[-MAX_MARKERS:], started_at))
        self._lookups[member.name] = _Lookup(started_at, run, expires_at)
        return run


async def search_previous_run(client: DiagnosticsClient, started_at: float) -> PreviousRun | None:
    """Return what the log shows about the run before the start at `started_at`, or None if there was none."""

    async def search_markers(start: float, end: float) -> LogExcerpt:
        return await client.search(to_ms(start), to_ms(end), MAX_MARKERS, f"{START_PATTERN}|{SHUTDOWN_PATTERN}")

    markers = await search_markers(started_at - RECENT_S, started_at + START_SLACK_S)
    starts = [entry for entry in markers.entries if is_start(entry.line)]
    if not starts or starts[-1].at < started_at - MAX_RECOVERY_S:
        return PreviousRun(RunEnding.UNKNOWN, "a search of its log does not find the start")
    last = await client.before(LAST_LINES, starts[-1].at_ms)
    if last.is_cut:
        return PreviousRun(RunEnding.UNKNOWN, "its log is too large to search")
    if not (entries := [entry for entry in last.entries if not is_start_preamble(entry.line)]):
        return None
    ended_at = entries[-1].at
    if ended_at - SHUTDOWN_S < started_at - RECENT_S:
        markers = await search_markers(ended_at - SHUTDOWN_S, ended_at + 1)
    earlier_markers = [entry.line for entry in markers.entries if entry.at_ms < starts[-1].at_ms]
    ending, detail = judge_ending([entry.line for entry in entries], earlier_markers)
    return PreviousRun(ending, detail, ended_at, tuple(entry.at for entry in starts))


async def _read_recorded_exit(cluster: ClusterAccess, member: DeployedMember) -> PreviousRun | None:
    """Only a restart policy hides an exit. Whoever starts a member by hand already knows that it was down."""
    if not member.restarts or (end := member.exit) is None or end.asked or member.is_exit_ignored:
        return None
    if end.is_oom:
        return PreviousRun(RunEnding.OUT_OF_MEMORY, last_seen_at=end.at)
    ending, detail = judge_ending((await fetch_log_tails(cluster, member, 0.0)).lines, ())
    return PreviousRun(ending, detail or end.text, end.at)
