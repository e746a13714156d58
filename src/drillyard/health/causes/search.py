"""Finds the root cause of an unhealthy cluster.

A member's own exit error takes precedence, unless a quorum was lost because of other members. After that, the first
matching state rule wins. If no rule matches, the cause is `unknown`. Logs are used only for diagnosis and never make
a health check pass.
"""

from __future__ import annotations

from dataclasses import replace

from drillyard.health.causes import data_advice, exit_diagnosis, members, progress, quorums
from drillyard.health.causes.cause import UNKNOWN, Cause, Found, join
from drillyard.health.causes.exit_rules import END_RULES
from drillyard.health.causes.processes import MOST_NAMED
from drillyard.health.causes.state_rules import BY_TIMEOUTS, CERTIFICATE, OF_ENDS, STATE_RULES, StateRule
from drillyard.health.facts import Facts
from drillyard.health.log_lines import find
from drillyard.model.member import Ability


def cause_of(facts: Facts) -> Cause | None:
    """Return the root cause, or None if all health checks pass or the cluster was stopped on purpose."""
    cause = None if facts.readiness.is_ready else _first_fit(facts)
    return data_advice.corrected(cause, facts) if cause else None


def _first_fit(facts: Facts) -> Cause | None:
    if (facts.unasked or not facts.is_down) and (found := members.bad_certificate(facts)):
        # checked first, because TLS problems cause many different exit errors
        return _filled(CERTIFICATE, found, facts)
    causes = _cause_of_an_end(facts)
    if causes is not None:
        return causes
    for rule in STATE_RULES:
        found = rule.sign(facts) if rule.sign in OF_ENDS or not facts.is_down else None
        if found is not None:
            cause = _filled(rule, found, facts)
            return _with_starvation(cause, facts) if rule.sign in BY_TIMEOUTS else cause
    if facts.is_down:
        return None
    closed = facts.readiness.first_closed
    assert closed is not None
    lack = closed.lacks[0].text
    text = f"no known cause matches; the {closed.gate} check reports: {lack}"
    fix = f"check the evidence bundle, or wait if the cluster is recovering: `drillyard verify --wait{facts.option}`"
    return Cause(UNKNOWN, text, "unknown", fix, closed.members)


def _with_starvation(cause: Cause, facts: Facts) -> Cause:
    """Append a note about CPU starvation, if there is any, to a cause that was inferred from timeouts.

    An overloaded machine can produce the same symptoms. The original cause is kept because it may be real and outlast
    the load.
    """
    starved = progress.starved(facts)
    if starved is None:
        return cause
    return replace(cause, text=f"{cause.text}; also, {join(starved.members)} waited for a CPU {starved.found}")


def is_known(line: str) -> bool:
    """True if any rule recognises the log line."""
    return exit_diagnosis.is_known(line) or any(find(pattern, [line]) for pattern in members.PATTERNS)


def _filled(rule: StateRule, found: Found, facts: Facts) -> Cause:
    words = ONE if len(found.members) == 1 else SEVERAL
    words = words | {"who": join(found.members), "found": found.found, "option": facts.option}
    words |= {"number": str(found.number)}
    first = found.members[0] if found.members else ""
    if facts.is_attached:
        words |= on_hosts(first, join(found.members[: found.missing or MOST_NAMED]))
    else:
        words |= commands(first, facts.option) | {"revive": _revival(facts, found)}
    text, data, fix = (part.format(**words) for part in (rule.text, rule.data, rule.fix))
    if rule.is_replaced and all(Ability.REPLACE in facts.process(name).abilities for name in found.members):
        fix = join(f"`drillyard replace {name}{facts.option}`" for name in found.members)
    return Cause(rule.name, text, data, fix, found.members)


ONE = {"is": "is", "was": "was", "its": "its"}
SEVERAL = {"is": "are", "was": "were", "its": "their"}


def commands(first: str, option: str) -> dict[str, str]:
    """Return the values of the {first}, {logs} and {restart} placeholders for the member `first`."""
    return {"first": first} | {verb: f"`drillyard {verb} {first}{option}`" for verb in ("logs", "restart")}


def on_hosts(first: str, missing: str) -> dict[str, str]:
    """Return the placeholder values for an attached cluster, whose members Drillyard cannot start itself."""
    tools = "(with tiup, systemd or Kubernetes)"
    logs, restart = f"{first}'s log on its host", f"restart {first} {tools}"
    return {"first": first, "logs": logs, "restart": restart, "revive": f"start {missing} {tools}"}


def _revival(facts: Facts, found: Found) -> str:
    """Return the start, resume or restart commands that bring back the required number of members."""
    if facts.is_down:
        return f"`drillyard up{facts.option}`"

    def command(name: str) -> str:
        seen = facts.process(name)
        verb = "start" if not seen.running else "resume" if seen.paused else "restart"
        return f"`drillyard {verb} {name}{facts.option}`"

    return join(command(name) for name in found.members[: found.missing or None])


def _cause_of_an_end(facts: Facts) -> Cause | None:
    """Return the cause of an unexpected exit, based on OOM kills and the exit rules.

    If several members exited, the earliest rule wins, and then the earliest exit. If a quorum is lost, only the
    members missing from that quorum are considered.
    """
    order = {name: at for at, name in enumerate((exit_diagnosis.OUT_OF_MEMORY, *(rule.name for rule in END_RULES)))}
    lost = quorums.pd_quorum_lost(facts) or quorums.region_quorum_lost(facts)
    ended = [one for one in facts.unasked if lost is None or one.name in lost.members]
    causes = [
        cause
        for one in ended
        if (cause := exit_diagnosis.cause_by_kernel(one) or exit_diagnosis.cause_by_log_lines(one))
    ]
    return min(causes, key=lambda cause: order[cause.name]) if causes else None
