"""Explain why a cluster failed its health checks: the cause, the effect on the data, and the fix.

The `health` package diagnoses the cause from the cluster status, the members' log tails and the timing data collected
while waiting for the cluster. During a trial, the cause and the fix are withheld, because the operator has to find
them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

from drillyard.access import ClusterAccess
from drillyard.errors import RuntimeRefusal
from drillyard.health.causes import addresses, exit_diagnosis, search
from drillyard.health.causes.cause import UNKNOWN, Cause
from drillyard.health.checks import Verdict
from drillyard.health.exits import CRASH_SIGNALS, ExitedMember, describe_exit
from drillyard.health.facts import DiagnosisInput, WaitTiming
from drillyard.health.log_lines import truncate_line
from drillyard.health.replicas import required_voter_counts
from drillyard.health.report import (
    ClusterStatus,
    Problem,
    ReportOutcome,
    describe_probe_response,
    format_time_of_day,
    member_state_name,
)
from drillyard.health.restarts import RestartEvidence, find_restarts_behind_failure, gather_restart_evidence
from drillyard.model.deployment import Deployment, LogTail, format_name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Probe, Reading
from drillyard.operations.operator_view.logs import mask_log
from drillyard.runtimes.rolling_restart_lock import has_rolling_restart_run_since
from drillyard.runtimes.trial_lock import is_in_trial

LOG_TAIL_LINES = 8
CRASH_LOOP_S = 60.0  # a restarted member counts as crash-looping for this long after its last exit


async def explain(
    cluster: ClusterAccess,
    picture: ClusterStatus,
    pace: WaitTiming,
    ending: ReportOutcome,
    *,
    is_watching: bool = False,
    is_pd_in_transition: bool = False,
) -> Problem:
    """Describe the problem of a cluster that is not healthy.

    `pace` holds the timing data collected while waiting for the cluster. After a one-off check, `pace.waited_s` is 0.
    The keyword arguments are a watcher's part of the `RestartEvidence`.
    """
    verdict = picture.readiness.first_closed
    assert verdict is not None, "a ready cluster has no problem to explain"
    deployment = picture.deployment
    log_tails = await _fetch_all_log_tails(cluster, picture)
    is_secret = is_in_trial(deployment.directory)
    lines = {name: tail.lines for name, tail in log_tails.items()}
    cause, other_causes = (None, ()) if is_secret else _diagnose_causes(picture, pace, lines)
    culprit = _find_culprit(picture, verdict, cause, ending)
    tail = log_tails[culprit.name].last_nonempty if culprit is not None else LogTail("", ())
    if is_secret and culprit is not None:
        tail = LogTail(tail.where, mask_log(tail.lines, deployment.member(culprit.name), deployment.directory))
    unmet = tuple(lack.text for lack in verdict.lacks)
    # If the last running member has just crashed, report the crash instead of saying that the cluster is down.
    is_down = ending is ReportOutcome.NOT_READY and not any(
        member.running or member.is_attached for member in deployment.members
    )
    waited = f" after {picture.elapsed_s:.1f} s" if pace.waited_s and ending is ReportOutcome.NOT_READY else ""
    why = cause.text if cause is not None and cause.name != UNKNOWN else unmet[0]
    why += " (the cause is hidden during a trial)" if is_secret else ""
    verdict_words = "cannot be checked" if cause is not None and cause.name == addresses.NAME else "is not healthy"
    seen = picture.observation
    evidence = RestartEvidence(
        seen.at,
        gather_restart_evidence(seen),
        is_rolling=has_rolling_restart_run_since(deployment.directory, seen.at),
        is_watching=is_watching,
        is_pd_in_transition=is_pd_in_transition,
    )
    restart_states = {} if is_secret else find_restarts_behind_failure(seen, picture.readiness, evidence)
    return Problem(
        ending=ending,
        text=_format_cluster_down(deployment) if is_down else f"{deployment.name} {verdict_words}{waited}: {why}",
        gate=verdict.gate.value,
        lacks=unmet,
        last_reading=_format_failed_reading(verdict),
        culprit=culprit.name if culprit else "",
        log_path=tail.where,
        log_lines=tuple(truncate_line(line) for line in tail.lines[-LOG_TAIL_LINES:]),
        cause=cause,
        next_command="" if is_secret else _suggest_command(deployment, culprit),
        state=format_member_states(deployment),
        is_down=is_down,
        is_log_telling=culprit is None or _log_is_relevant(culprit),
        other_causes=other_causes,
        restarting=tuple(sorted(restart_states)),
        voter_counts=required_voter_counts(seen),
        checked_at=seen.at,
        restart_states=restart_states,
    )


def has_exited(picture: ClusterStatus, member: DeployedMember, since: float) -> bool:
    """True if Drillyard should stop waiting for the cluster because this member exited.

    `since` is the time at which the waiting began. The result depends on the member's state:

    - Down: True, unless the member was stopped on request before that time.
    - Running again: True only if the member crashed after that time.
    - Attached: always False, because an external supervisor may restart the member.
    """
    seen = picture.observation.answer(Probe.PROCESS, member.name, DeployedMember)
    if seen is None or seen.exit is None or not seen.ended_at or seen.is_attached:
        return False
    is_new, is_asked = seen.ended_at >= since, seen.exit.asked
    if seen.running:
        return is_new and not is_asked
    return is_new or not is_asked


def format_member_states(deployment: Deployment) -> str:
    states = [(member.name, member_state_name(member)) for member in deployment.members]
    running = sum(1 for _, state in states if state == "running")
    others = ", ".join(f"{name} {state}" for name, state in states if state != "running")
    return f"{running} of {len(states)} members running" + (f" ({others})" if others else "")


# ---- Finding the cause and the member at fault ----


def _diagnose_causes(
    picture: ClusterStatus, pace: WaitTiming, words: Mapping[str, tuple[str, ...]]
) -> tuple[Cause | None, tuple[Cause, ...]]:
    """Return the root cause, and the causes of any other exits."""
    deployment, since = picture.deployment, picture.observation.started.since or 0.0
    option = format_name_option(deployment.name)
    ended = tuple(
        ExitedMember(member, words[member.name], option)
        for member in deployment.members
        if _exit_is_relevant(member, since) or _is_crash_looping(picture, member)
    )
    certificates = _certificate_problems(deployment)
    facts = DiagnosisInput(picture.observation, picture.readiness, ended, words, pace, option, certificates)
    root = search.find_root_cause(facts)
    return root, search.find_other_exit_causes(facts, root)


def _certificate_problems(deployment: Deployment) -> dict[str, str]:
    from drillyard.probes.certificates import certificate_problems  # lazy, to avoid loading the RPC library

    if any(member.files is None for member in deployment.members):
        return {}  # the certificate files are not on this machine
    real = [member.name for member in deployment.members if member.kind != "emulated"]
    return certificate_problems(deployment.topology.members, real)


def _find_culprit(
    picture: ClusterStatus, verdict: Verdict, cause: Cause | None, ending: ReportOutcome
) -> DeployedMember | None:
    """Return the member whose log is most likely to explain the problem.

    Prefer a member that exited. Otherwise use the first member that `cause` names, and failing that, the first member
    that the failed health check names.
    """
    members, since = picture.deployment.members, picture.observation.started.since or 0.0
    by_cause = [member for member in members if cause is not None and member.name in cause.members[:1]]
    by_check = [member for member in members if member.name in verdict.members[:1]]
    exited = [
        member for member in members if ending is ReportOutcome.MEMBER_EXITED and has_exited(picture, member, since)
    ]
    return next(iter([*(one for one in exited if one in by_cause), *exited, *by_cause, *by_check]), None)


def _log_is_relevant(member: DeployedMember) -> bool:
    """True if the member's log may explain the problem.

    False if the member was stopped, killed or paused externally.
    """
    end = member.exit
    if member.running or end is None:
        return not member.paused
    return not end.asked and (end.signal is None or end.signal in CRASH_SIGNALS)


def _exit_is_relevant(member: DeployedMember, since: float) -> bool:
    """True if the member is down, or if it crashed after `since` and was restarted."""
    end = member.exit
    return end is not None and (not member.running or (not end.asked and end.at >= since))


def _is_crash_looping(picture: ClusterStatus, member: DeployedMember) -> bool:
    """True if the member exited recently and its restart policy has already restarted it at least once."""
    return bool(member.restarts and member.exit and picture.observation.at - member.exit.at < CRASH_LOOP_S)


# ---- Log tails ----


@dataclass(frozen=True, slots=True)
class MemberLogTails:
    """The tails of all log files of one member."""

    tails: tuple[LogTail, ...]

    @property
    def lines(self) -> tuple[str, ...]:
        return tuple(line for tail in self.tails for line in tail.lines)

    @property
    def last_nonempty(self) -> LogTail:
        return next((tail for tail in reversed(self.tails) if tail.lines), self.tails[-1])


async def _fetch_all_log_tails(cluster: ClusterAccess, picture: ClusterStatus) -> dict[str, MemberLogTails]:
    members, since = picture.deployment.members, picture.observation.started.since or 0.0
    tails = await asyncio.gather(*(fetch_log_tails(cluster, member, since) for member in members))
    return {member.name: one for member, one in zip(members, tails, strict=True)}


async def fetch_log_tails(cluster: ClusterAccess, member: DeployedMember, since: float) -> MemberLogTails:
    """Fetch enough of the member's logs to diagnose a problem. After a crash, fetch the lines leading up to it."""
    end = member.exit
    ended_at = end.at if end is not None and not end.asked and _exit_is_relevant(member, since) else None
    try:
        tails = await cluster.runtime.log_tails(cluster.name, member.name, exit_diagnosis.LOG_TAIL_LINES, ended_at)
    except RuntimeRefusal as refused:
        tails = (LogTail(str(refused), ()),)
    return MemberLogTails(tails or (LogTail("", ()),))


# ---- Messages ----


def _format_cluster_down(deployment: Deployment) -> str:
    ended = ((member.name, member.exit) for member in deployment.members)
    crashes = ", ".join(f"{name} {describe_exit(end)}" for name, end in ended if end is not None and not end.asked)
    return f"{deployment.name} is down: no member is running" + (f" ({crashes})" if crashes else "")


def _format_failed_reading(verdict: Verdict) -> str:
    """Format the first probe result that shows why the health check did not pass."""
    reading = next((unmet.reading for unmet in verdict.lacks if unmet.reading is not None), None)
    return _format_reading(reading) if reading is not None else ""


def _format_reading(reading: Reading) -> str:
    location = f" on {reading.member}" if reading.member else ""
    result = (
        f"no response: {reading.failure.text}"
        if reading.failure is not None
        else describe_probe_response(reading.answer)
    )
    return f"{reading.probe}{location} at {format_time_of_day(reading.answered_at)}: {result}"


def _suggest_command(deployment: Deployment, culprit: DeployedMember | None) -> str:
    option = format_name_option(deployment.name)
    if culprit is None or culprit.is_attached:
        return f"drillyard verify --wait{option}"
    if culprit.running and culprit.paused:
        return f"drillyard resume {culprit.name}{option}"
    if not deployment.is_up:
        return f"drillyard up{option}"
    if not culprit.running and culprit.exit is not None and culprit.exit.asked:
        return f"drillyard start {culprit.name}{option}"
    return f"drillyard logs {culprit.name}{option}"
