"""Detectors for members that have exited or are paused."""

from __future__ import annotations

from collections.abc import Callable

from drillyard.health.causes import exit_diagnosis
from drillyard.health.causes.cause import RuleMatch
from drillyard.health.exits import describe_exit
from drillyard.health.facts import DiagnosisInput
from drillyard.model.member import EndedBy
from drillyard.model.topology import Role

MAX_LISTED_MEMBERS = 3


def detect_paused(facts: DiagnosisInput) -> RuleMatch | None:
    paused = [one.name for one in facts.observation.started.members if facts.process(one.name).paused]
    return RuleMatch(tuple(paused)) if paused else None


def detect_killed(facts: DiagnosisInput) -> RuleMatch | None:
    return _detect_signal_exit(facts, "killed")


def detect_crashed(facts: DiagnosisInput) -> RuleMatch | None:
    return _detect_signal_exit(facts, "crashed")


def _detect_signal_exit(facts: DiagnosisInput, name: str) -> RuleMatch | None:
    causes = [
        cause
        for one in facts.unexpected_exits
        if (cause := exit_diagnosis.diagnose_from_signal(one)) and cause.name == name
    ]
    if not causes:
        return None
    return RuleMatch(tuple(who for cause in causes for who in cause.members), "; ".join(cause.text for cause in causes))


def detect_unexplained_exit(facts: DiagnosisInput) -> RuleMatch | None:
    unasked = [one for one in facts.ends if not one.end.asked and exit_diagnosis.diagnose_exit(one) is None]
    how = [f"{one.name} {describe_exit(one.end)}" for one in unasked]
    if any(one.member.role is Role.TIKV and one.member.kind == "real" and one.end.code == 1 for one in unasked):
        how[-1] += " (a real TiKV often exits before it logs the error; starting it again may reveal the error)"
    return RuleMatch(tuple(one.name for one in unasked), "; ".join(how)) if unasked else None


def detect_stopped(facts: DiagnosisInput) -> RuleMatch | None:
    asked = [one for one in facts.ends if one.end.asked and not facts.process(one.name).running]
    how = [f"{one.name} is not running: it {describe_exit(one.end)}" for one in asked]
    return RuleMatch(tuple(one.name for one in asked), "; ".join(how)) if asked else None


def make_unreachable_detector(role: Role) -> Callable[[DiagnosisInput], RuleMatch | None]:
    """Return a detector for unreachable members of an attached cluster that have the given role."""

    def detect(facts: DiagnosisInput) -> RuleMatch | None:
        down = [one for one in facts.ends if one.member.role is role and one.end.by is EndedBy.UNREACHED]
        how = [f"{one.name} {describe_exit(one.end)}" for one in down[:MAX_LISTED_MEMBERS]]
        more = [f"{len(down) - MAX_LISTED_MEMBERS} more down"] if len(down) > MAX_LISTED_MEMBERS else []
        return RuleMatch(tuple(one.name for one in down), "; ".join([*how, *more])) if down else None

    return detect


def detect_crash_loop(facts: DiagnosisInput) -> RuleMatch | None:
    looping = [one for one in facts.unexpected_exits if one.member.is_in_crash_loop]
    how = [
        f"{one.name} {describe_exit(one.end)}, after {one.member.starts} starts" for one in looping[:MAX_LISTED_MEMBERS]
    ]
    return RuleMatch(tuple(one.name for one in looping), "; ".join(how)) if looping else None
