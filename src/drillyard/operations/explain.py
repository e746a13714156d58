"""Explain why a cluster failed its health checks: the cause, the effect on the data, and the fix.

The explanation is based on the cluster status, the members' log tails and the timing of the wait. The `health`
package diagnoses the cause. During a trial, the cause and the fix are withheld, because the operator has to find
them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

from drillyard.access import ClusterAccess
from drillyard.errors import RuntimeRefusal
from drillyard.health.causes import exit_diagnosis, search
from drillyard.health.causes.cause import UNKNOWN, Cause
from drillyard.health.checks import Verdict
from drillyard.health.exits import CRASHES, EndedMember, how_ended
from drillyard.health.facts import Facts, WaitTiming
from drillyard.health.log_lines import cut
from drillyard.health.report import ClusterStatus, Problem, ReportOutcome, answer_words, clock_text, state_of
from drillyard.model.deployment import Deployment, LogTail, name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Probe, Reading
from drillyard.runtimes.trials import is_in_trial

LAST_LINES = 8
CRASH_LOOP_S = 60.0  # a restarted member counts as crash-looping for this long after its last exit


async def explain(cluster: ClusterAccess, picture: ClusterStatus, pace: WaitTiming, ending: ReportOutcome) -> Problem:
    """Describe the problem of a cluster that is not ready.

    `pace` holds the timing of the wait. Its waiting time is zero after a one-off check.
    """
    verdict = picture.readiness.first_closed
    assert verdict is not None, "a ready cluster has no problem to explain"
    deployment = picture.deployment
    last_words = await _all_last_words(cluster, picture)
    is_secret = is_in_trial(deployment.directory)
    cause = None if is_secret else _cause_of(picture, pace, {name: words.lines for name, words in last_words.items()})
    culprit = _culprit(picture, verdict, cause, ending)
    words = last_words[culprit.name].last if culprit is not None else LogTail("", ())
    lacks = tuple(lack.text for lack in verdict.lacks)
    # If the last running member has just crashed, report the crash instead of saying that the cluster is down.
    is_down = ending is ReportOutcome.NOT_READY and not any(
        one.running or one.is_attached for one in deployment.members
    )
    waited = f" after {picture.elapsed_s:.1f} s" if pace.waited_s and ending is ReportOutcome.NOT_READY else ""
    why = cause.text if cause is not None and cause.name != UNKNOWN else lacks[0]
    why += " (the cause is hidden during a trial)" if is_secret else ""
    return Problem(
        ending=ending,
        text=_down_words(deployment) if is_down else f"{deployment.name} is not ready{waited}: {why}",
        gate=verdict.gate.value,
        lacks=lacks,
        last_reading=_last_reading(verdict),
        culprit=culprit.name if culprit else "",
        log_path=words.where,
        log_lines=tuple(cut(line) for line in words.lines[-LAST_LINES:]),
        cause=cause,
        next_command="" if is_secret else _next_command(deployment, culprit),
        state=state_words(deployment),
        is_down=is_down,
        is_log_telling=culprit is None or _log_explains(culprit),
    )


def has_fallen(picture: ClusterStatus, member: DeployedMember, since: float) -> bool:
    """True if the member exited in a way that should abort a wait that started at `since`.

    A member that is down aborts the wait unless it was stopped on request before `since`. A member that is running
    again aborts the wait only if it crashed after `since`. Attached members never abort it, because an external
    supervisor may restart them.
    """
    seen = picture.observation.answer(Probe.PROCESS, member.name, DeployedMember)
    if seen is None or seen.exit is None or not seen.ended_at or seen.is_attached:
        return False
    is_new, is_asked = seen.ended_at >= since, seen.exit.asked
    if seen.running:
        return is_new and not is_asked
    return is_new or not is_asked


def state_words(deployment: Deployment) -> str:
    states = [(member.name, state_of(member)) for member in deployment.members]
    running = sum(1 for _, state in states if state == "running")
    others = ", ".join(f"{name} {state}" for name, state in states if state != "running")
    return f"{running} of {len(states)} members running" + (f" ({others})" if others else "")


# ---- Finding the cause and the member at fault ----


def _cause_of(picture: ClusterStatus, pace: WaitTiming, words: Mapping[str, tuple[str, ...]]) -> Cause | None:
    deployment, since = picture.deployment, picture.observation.started.since or 0.0
    option = name_option(deployment.name)
    ended = tuple(
        EndedMember(member, words[member.name], option)
        for member in deployment.members
        if _speaks_of_its_end(member, since) or _keeps_falling(picture, member)
    )
    certificates = _certificate_problems(deployment)
    return search.cause_of(Facts(picture.observation, picture.readiness, ended, words, pace, option, certificates))


def _certificate_problems(deployment: Deployment) -> dict[str, str]:
    from drillyard.probes.certificates import certificate_problems  # lazy, to avoid loading the RPC library

    if any(member.files is None for member in deployment.members):
        return {}  # the certificate files are not on this machine
    real = [member.name for member in deployment.members if member.kind != "emulated"]
    return certificate_problems(deployment.topology.members, real)


def _culprit(
    picture: ClusterStatus, verdict: Verdict, cause: Cause | None, ending: ReportOutcome
) -> DeployedMember | None:
    """Return the member whose log is most likely to explain the problem.

    A member that exited is preferred, then the first member named in the cause, then the first in the failed check.
    """
    members, since = picture.deployment.members, picture.observation.started.since or 0.0
    by_cause = [member for member in members if cause is not None and member.name in cause.members[:1]]
    by_gate = [member for member in members if member.name in verdict.members[:1]]
    fallen = [
        member for member in members if ending is ReportOutcome.MEMBER_EXITED and has_fallen(picture, member, since)
    ]
    return next(iter([*(one for one in fallen if one in by_cause), *fallen, *by_cause, *by_gate]), None)


def _log_explains(member: DeployedMember) -> bool:
    """True if the member's log may explain the problem. False if it was stopped, killed or paused externally."""
    end = member.exit
    if member.running or end is None:
        return not member.paused
    return not end.asked and (end.signal is None or end.signal in CRASHES)


def _speaks_of_its_end(member: DeployedMember, since: float) -> bool:
    """True if the member is down, or if it crashed after `since` and was restarted."""
    end = member.exit
    return end is not None and (not member.running or (not end.asked and end.at >= since))


def _keeps_falling(picture: ClusterStatus, member: DeployedMember) -> bool:
    """True if the member exited recently and its restart policy has already restarted it at least once."""
    return bool(member.restarts and member.exit and picture.observation.at - member.exit.at < CRASH_LOOP_S)


# ---- Log tails ----


@dataclass(frozen=True, slots=True)
class LastWords:
    """The tails of all log files of one member."""

    tails: tuple[LogTail, ...]

    @property
    def lines(self) -> tuple[str, ...]:
        return tuple(line for tail in self.tails for line in tail.lines)

    @property
    def last(self) -> LogTail:
        return next((tail for tail in reversed(self.tails) if tail.lines), self.tails[-1])


async def _all_last_words(cluster: ClusterAccess, picture: ClusterStatus) -> dict[str, LastWords]:
    members, since = picture.deployment.members, picture.observation.started.since or 0.0
    words = await asyncio.gather(*(last_words(cluster, member, since) for member in members))
    return {member.name: one for member, one in zip(members, words, strict=True)}


async def last_words(cluster: ClusterAccess, member: DeployedMember, since: float) -> LastWords:
    """Fetch enough of the member's logs to diagnose a problem. After a crash, fetch the lines leading up to it."""
    end = member.exit
    ended_at = end.at if end is not None and not end.asked and _speaks_of_its_end(member, since) else None
    try:
        tails = await cluster.runtime.tails(cluster.name, member.name, exit_diagnosis.LINES, ended_at)
    except RuntimeRefusal as refused:
        tails = (LogTail(str(refused), ()),)
    return LastWords(tails or (LogTail("", ()),))


# ---- Messages ----


def _down_words(deployment: Deployment) -> str:
    ended = ((member.name, member.exit) for member in deployment.members)
    unasked = ", ".join(f"{name} {how_ended(end)}" for name, end in ended if end is not None and not end.asked)
    return f"{deployment.name} is down: no member is running" + (f" ({unasked})" if unasked else "")


def _last_reading(verdict: Verdict) -> str:
    """Format the first probe reading that shows why the health check did not pass."""
    reading = next((lack.reading for lack in verdict.lacks if lack.reading is not None), None)
    return _reading_words(reading) if reading is not None else ""


def _reading_words(reading: Reading) -> str:
    who = f" on {reading.member}" if reading.member else ""
    last_words = f"no response: {reading.failure.text}" if reading.failure is not None else answer_words(reading.answer)
    return f"{reading.probe}{who} at {clock_text(reading.answered_at)}: {last_words}"


def _next_command(deployment: Deployment, culprit: DeployedMember | None) -> str:
    option = name_option(deployment.name)
    if culprit is None or culprit.is_attached:
        return f"drillyard verify --wait{option}"
    if culprit.running and culprit.paused:
        return f"drillyard resume {culprit.name}{option}"
    if not deployment.is_up:
        return f"drillyard up{option}"
    if not culprit.running and culprit.exit is not None and culprit.exit.asked:
        return f"drillyard start {culprit.name}{option}"
    return f"drillyard logs {culprit.name}{option}"
