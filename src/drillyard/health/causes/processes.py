"""Detectors for members that have exited or are paused."""

from __future__ import annotations

from collections.abc import Callable

from drillyard.health.causes import exit_diagnosis
from drillyard.health.causes.cause import Found
from drillyard.health.exits import how_ended
from drillyard.health.facts import Facts
from drillyard.model.member import EndedBy
from drillyard.model.topology import Role

MOST_NAMED = 3


def paused(facts: Facts) -> Found | None:
    paused = [one.name for one in facts.observation.started.members if facts.process(one.name).paused]
    return Found(tuple(paused)) if paused else None


def killed(facts: Facts) -> Found | None:
    return _signalled(facts, "killed")


def crashed(facts: Facts) -> Found | None:
    return _signalled(facts, "crashed")


def _signalled(facts: Facts, name: str) -> Found | None:
    causes = [cause for one in facts.unasked if (cause := exit_diagnosis.cause_by_signal(one)) and cause.name == name]
    if not causes:
        return None
    return Found(tuple(who for cause in causes for who in cause.members), "; ".join(cause.text for cause in causes))


def unexplained(facts: Facts) -> Found | None:
    unasked = [one for one in facts.ends if not one.end.asked and exit_diagnosis.cause_of(one) is None]
    how = [f"{one.name} {how_ended(one.end)}" for one in unasked]
    if any(one.member.role is Role.TIKV and one.member.kind == "real" and one.end.code == 1 for one in unasked):
        how[-1] += " (a real TiKV often exits before it logs the error; starting it again may reveal the error)"
    return Found(tuple(one.name for one in unasked), "; ".join(how)) if unasked else None


def stopped(facts: Facts) -> Found | None:
    asked = [one for one in facts.ends if one.end.asked and not facts.process(one.name).running]
    how = [f"{one.name} is not running: it {how_ended(one.end)}" for one in asked]
    return Found(tuple(one.name for one in asked), "; ".join(how)) if asked else None


def unreached(role: Role) -> Callable[[Facts], Found | None]:
    """Return a detector for unreachable members of an attached cluster that have the given role."""

    def sign(facts: Facts) -> Found | None:
        down = [one for one in facts.ends if one.member.role is role and one.end.by is EndedBy.UNREACHED]
        how = [f"{one.name} {how_ended(one.end)}" for one in down[:MOST_NAMED]]
        more = [f"{len(down) - MOST_NAMED} more down"] if len(down) > MOST_NAMED else []
        return Found(tuple(one.name for one in down), "; ".join([*how, *more])) if down else None

    return sign


def crash_loop(facts: Facts) -> Found | None:
    looping = [one for one in facts.unasked if one.member.is_in_crash_loop]
    how = [f"{one.name} {how_ended(one.end)}, after {one.member.starts} starts" for one in looping[:MOST_NAMED]]
    return Found(tuple(one.name for one in looping), "; ".join(how)) if looping else None
