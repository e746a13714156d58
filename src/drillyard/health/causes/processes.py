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
    paused = [member.name for member in facts.observation.started.members if facts.member_state(member.name).paused]
    return RuleMatch(tuple(paused)) if paused else None


def detect_frozen_stores(facts: DiagnosisInput) -> RuleMatch | None:
    frozen = tuple(member.name for member in facts.tikvs if facts.is_frozen(member))
    return RuleMatch(frozen) if frozen else None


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
    unasked = [end for end in facts.ends if not end.last_exit.asked and exit_diagnosis.diagnose_exit(end) is None]
    how = [f"{member.name} {describe_exit(member.last_exit)}" for member in unasked]
    if any(
        member.member.role is Role.TIKV and member.member.kind == "real" and member.last_exit.code == 1
        for member in unasked
    ):
        how[-1] += " (a real TiKV often exits before it logs the error; starting it again may reveal the error)"
    return RuleMatch(tuple(member.name for member in unasked), "; ".join(how)) if unasked else None


def detect_stopped(facts: DiagnosisInput) -> RuleMatch | None:
    asked = [end for end in facts.ends if end.last_exit.asked and not facts.member_state(end.name).running]
    how = [f"{member.name} is not running: it {describe_exit(member.last_exit)}" for member in asked]
    return RuleMatch(tuple(member.name for member in asked), "; ".join(how)) if asked else None


def make_unreachable_detector(role: Role) -> Callable[[DiagnosisInput], RuleMatch | None]:
    """Return a detector for unreachable members with the given role in an attached (externally managed) cluster."""

    def detect(facts: DiagnosisInput) -> RuleMatch | None:
        down = [end for end in facts.ends if end.member.role is role and end.last_exit.by is EndedBy.UNREACHED]
        how = [f"{member.name} {describe_exit(member.last_exit)}" for member in down[:MAX_LISTED_MEMBERS]]
        more = [f"{len(down) - MAX_LISTED_MEMBERS} more down"] if len(down) > MAX_LISTED_MEMBERS else []
        return RuleMatch(tuple(member.name for member in down), "; ".join([*how, *more])) if down else None

    return detect


def detect_crash_loop(facts: DiagnosisInput) -> RuleMatch | None:
    looping = [member for member in facts.unexpected_exits if member.member.is_in_crash_loop]
    how = [
        f"{member.name} {describe_exit(member.last_exit)}, after {member.member.starts} starts"
        for member in looping[:MAX_LISTED_MEMBERS]
    ]
    return RuleMatch(tuple(member.name for member in looping), "; ".join(how)) if looping else None
