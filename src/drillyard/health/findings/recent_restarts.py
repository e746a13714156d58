"""The rule for a member that runs now, but has restarted recently.

A crash is reported at once. A clean shutdown is reported only if it is not part of a rolling restart, and a start of
the whole cluster is not a restart at all.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from drillyard.health.findings import metrics
from drillyard.health.findings.resources import block_cache_bytes
from drillyard.health.findings.rule import Match, rule
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.health.previous_runs import PreviousRun, RunEnding
from drillyard.health.restarts import RESTART_S, RestartState
from drillyard.model.topology import Role

RECENT_S = 1800.0
PLANNED_S = 600.0  # how long a clean restart is reported, and how far apart the steps of a rolling restart can be
CLUSTER_START_S = 300.0  # how long a whole cluster may take to start
CLOCK_MARGIN_S = 1.0  # start times are rounded down to seconds
LOOP_STARTS = 3
MAX_EXAMINED = 8
MIN_SHOWN_SHARE = 0.01  # of the memory


def find_late_starters(survey: Survey) -> list[SurveyedMember]:
    """Return the members whose previous run is worth looking up: the latest to start, if that was recently."""
    earliest = max(survey.at - RECENT_S, _cluster_started_at(survey) + CLOCK_MARGIN_S)
    late = (one for one in survey.members if one.is_active and start_time_of(one) > earliest)
    return sorted(late, key=start_time_of, reverse=True)[:MAX_EXAMINED]


def start_time_of(member: SurveyedMember) -> float:
    """Return when the member's process started, or 0 if that is unknown. PD lists only the stores' start times."""
    return member.started_at or member.metrics.highest(metrics.START_TIME)


def _cluster_started_at(survey: Survey) -> float:
    return min(filter(None, (start_time_of(one) for one in survey.members if one.is_active)), default=survey.at)


@rule(
    "recent-restart",
    f"a member crashed or started {LOOP_STARTS} times in the last {RECENT_S / 60:.0f} minutes, or it alone was "
    f"restarted in the last {PLANNED_S / 60:.0f}",
)
def recent_restart(survey: Survey) -> Iterator[Match]:
    for member in survey.members:
        if (run := member.previous_run) is None or not member.is_active:
            continue
        since = max(survey.at - RECENT_S, _cluster_started_at(survey) + CLOCK_MARGIN_S)
        starts = [at for at in run.starts if at > since]
        is_looping = len(starts) >= LOOP_STARTS
        if not is_looping and not _is_unplanned(survey, member, run):
            continue
        verb = "started" if run.ending is RunEnding.UNKNOWN else "restarted"
        measured = f"{member.name} {verb} {_format_span(survey.at - start_time_of(member))} ago"
        if is_looping:
            measured += f", and has started {len(starts)} times in {_format_span(survey.at - starts[0])}"
        yield Match(
            (member.name,),
            f"{measured}: {_describe_ending(run)}{_describe_memory(member, run)}",
            member.metrics_command(metrics.START_TIME),
            _suggest_fix(survey, member, run),
            is_critical=False,
        )


def _is_unplanned(survey: Survey, member: SurveyedMember, run: PreviousRun) -> bool:
    started_at, cluster_started_at = start_time_of(member), _cluster_started_at(survey)
    if run.ending not in (RunEnding.CLEAN, RunEnding.UNKNOWN):
        ran_with_the_others = run.last_seen_at > cluster_started_at + CLOCK_MARGIN_S
        return ran_with_the_others or started_at > cluster_started_at + CLUSTER_START_S
    if run.ending is RunEnding.UNKNOWN and started_at < cluster_started_at + CLUSTER_START_S:
        return False
    is_series = member.restart.is_in_progress or any(
        other.restart in (RestartState.HANDING_OVER, RestartState.DOWN)
        or (run.ending is RunEnding.CLEAN and abs(start_time_of(other) - started_at) < PLANNED_S)
        for other in survey.members
        if other is not member
    )
    # After a clean shutdown, wait for the next step of a rolling restart. Without a log, this may be a crash loop.
    wait_s = RESTART_S if run.ending is RunEnding.CLEAN else -RESTART_S
    return not is_series and wait_s < survey.at - started_at < PLANNED_S


def _describe_ending(run: PreviousRun) -> str:
    return {
        RunEnding.PANIC: f"it panicked ({run.detail})",
        RunEnding.FATAL_ERROR: f"it exited with a fatal error ({run.detail})",
        RunEnding.OUT_OF_MEMORY: "the kernel killed it because it ran out of memory",
        RunEnding.ABRUPT: f"it exited unexpectedly ({run.detail})"
        if run.detail
        else "its log has no shutdown line, which suggests a kill, an out-of-memory kill or a host failure",
        RunEnding.CLEAN: "it shut down cleanly on a signal",
        RunEnding.UNKNOWN: f"the reason is unknown ({run.detail})",
    }[run.ending]


def _describe_memory(member: SurveyedMember, run: PreviousRun) -> str:
    if run.ending not in (RunEnding.ABRUPT, RunEnding.OUT_OF_MEMORY) or not (total := member.machine.memory_bytes):
        return ""
    text = f"; it has {total / 2**30:.1f} GiB of memory"
    if (used := member.metrics.highest(metrics.MEMORY) / total) >= MIN_SHOWN_SHARE:
        text += f", and now uses {used:.0%}"
    if (cache := block_cache_bytes(member) / total) >= MIN_SHOWN_SHARE:
        text += f"; its block cache may take {cache:.0%}"
    return text


def _suggest_fix(survey: Survey, member: SurveyedMember, run: PreviousRun) -> str:
    logs = f"`drillyard logs {shlex.quote(member.name)} --since {RECENT_S / 60:.0f}m{survey.option}`"
    if run.ending is RunEnding.CLEAN:
        return "if nobody planned this, find out what sent the signal, such as a liveness probe or a host's shutdown"
    if run.ending is RunEnding.UNKNOWN:
        return "unless it was added or restarted on purpose, read its log on its host, and `dmesg` for an OOM kill"
    if run.ending in (RunEnding.PANIC, RunEnding.FATAL_ERROR):
        return f"read the error in {logs}, and correct its cause before it recurs"
    lower_cache = ", or lower `storage.block-cache.capacity`" if member.role is Role.TIKV else ""
    if run.ending is RunEnding.OUT_OF_MEMORY:
        return f"add memory{lower_cache}"
    panic = ", and in its console output for a panic" if member.role is Role.PD else ""  # Go prints it to stderr
    return (
        f"look in `dmesg` on its host for an out-of-memory kill or a reboot{panic}; if it ran out of memory, add "
        f"memory{lower_cache}"
    )


def _format_span(seconds: float) -> str:
    return f"{seconds / 60:.0f} min" if seconds >= 120 else f"{max(0.0, seconds):.0f} s"


RULES = (recent_restart,)
