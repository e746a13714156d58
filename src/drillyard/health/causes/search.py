"""Finds the root cause of an unhealthy cluster.

If a member exited with a recognised error, that error is the root cause. The exception is a quorum loss caused by
other members, which takes precedence. Without such an exit, the first matching rule in `state_rules` wins. If no rule
matches, the cause is `unknown`. Logs are used only for diagnosis and never make a health check pass.
"""

from __future__ import annotations

from dataclasses import replace

from drillyard.health.causes import data_advice, exit_diagnosis, members, progress, quorums
from drillyard.health.causes.cause import UNKNOWN, Cause, RuleMatch, join_names
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.causes.processes import MAX_LISTED_MEMBERS
from drillyard.health.causes.state_rules import (
    CERTIFICATE_RULE,
    EXIT_DETECTORS,
    STATE_RULES,
    TIMEOUT_DETECTORS,
    StateRule,
)
from drillyard.health.facts import DiagnosisInput
from drillyard.health.log_lines import search_log
from drillyard.health.log_location import locate_log


def find_root_cause(facts: DiagnosisInput) -> Cause | None:
    """Return the root cause, or None if all health checks pass or the cluster was stopped on purpose."""
    cause = None if facts.readiness.is_ready else _first_matching_cause(facts)
    return data_advice.adjust_data_advice(cause, facts) if cause else None


def find_other_exit_causes(facts: DiagnosisInput, root: Cause | None) -> tuple[Cause, ...]:
    """Return the causes of the unexpected exits that the root cause does not already describe."""
    causes = filter(None, map(exit_diagnosis.diagnose_exit, facts.unexpected_exits))
    return tuple(
        data_advice.adjust_data_advice(cause, facts)
        for cause in causes
        if root is None or cause.members[0] not in root.members or root.name in ("pd-quorum-lost", "region-quorum-lost")
    )


def _first_matching_cause(facts: DiagnosisInput) -> Cause | None:
    if (facts.unexpected_exits or not facts.is_down) and (found := members.detect_bad_certificate(facts)):
        # checked first, because TLS problems cause many different exit errors
        return _build_cause(CERTIFICATE_RULE, found, facts)
    causes = _find_exit_cause(facts)
    if causes is not None:
        return causes
    for rule in STATE_RULES:
        found = rule.sign(facts) if rule.sign in EXIT_DETECTORS or not facts.is_down else None
        if found is not None:
            cause = _build_cause(rule, found, facts)
            return _add_starvation_note(cause, facts) if rule.sign in TIMEOUT_DETECTORS else cause
    if facts.is_down:
        return None
    closed = facts.readiness.first_closed
    assert closed is not None
    unmet = closed.lacks[0].text
    text = f"no known cause matches; the {closed.gate} check reports: {unmet}"
    fix = f"check the evidence bundle, or wait if the cluster is recovering: `drillyard verify --wait{facts.option}`"
    return Cause(UNKNOWN, text, "unknown", fix, closed.members)


def _add_starvation_note(cause: Cause, facts: DiagnosisInput) -> Cause:
    """Add a note to a cause that was inferred from timeouts, if members are also starved of CPU.

    An overloaded machine can produce the same timeouts. The note does not replace the cause, because the diagnosed
    problem may be real and may remain after the load drops.
    """
    starved = progress.detect_cpu_starvation(facts)
    if starved is None:
        return cause
    return replace(cause, text=f"{cause.text}; also, {join_names(starved.members)} waited for a CPU {starved.found}")


def is_recognised_log_line(line: str) -> bool:
    """True if any diagnosis rule recognises the log line."""
    return exit_diagnosis.matches_exit_rule(line) or any(search_log(pattern, [line]) for pattern in members.PATTERNS)


def _build_cause(rule: StateRule, found: RuleMatch, facts: DiagnosisInput) -> Cause:
    words = SINGULAR_WORDS if len(found.members) == 1 else PLURAL_WORDS
    words = words | {"who": join_names(found.members), "found": found.found, "option": facts.option}
    words |= {"number": str(found.number)}
    first = found.members[0] if found.members else ""
    if facts.is_attached:
        words |= attached_placeholders(first, join_names(found.members[: found.missing or MAX_LISTED_MEMBERS]))
        if (member := next((end.member for end in facts.ends if end.name == first), None)) and member.serves_its_log:
            words |= {"logs": f"{first}'s log {locate_log(member)}"}
    else:
        words |= command_placeholders(first, facts.option) | {"revive": _format_recovery_commands(facts, found)}
    text, data, fix = (part.format(**words) for part in (rule.text, rule.data, rule.fix))
    return Cause(rule.name, text, data, fix, found.members)


SINGULAR_WORDS = {"is": "is", "was": "was", "its": "its"}
PLURAL_WORDS = {"is": "are", "was": "were", "its": "their"}


def command_placeholders(first: str, option: str) -> dict[str, str]:
    """Return the values for {first} and {logs} in a message template. `first` is a member name."""
    return {"first": first, "logs": f"`drillyard logs {first}{option}`"}


def attached_placeholders(first: str, missing: str) -> dict[str, str]:
    """Return the message template values for an attached cluster, where the user must start members manually."""
    revive = f"start {missing} (with tiup, systemd or Kubernetes)"
    return {"first": first, "logs": f"{first}'s log on its host", "revive": revive}


def _format_recovery_commands(facts: DiagnosisInput, found: RuleMatch) -> str:
    """Return the steps that bring back enough members to fix the problem."""
    if facts.is_down:
        return f"`drillyard up{facts.option}`"

    def command(name: str) -> str:
        seen = facts.member_state(name)
        if seen.running and not seen.paused and not seen.restarts:  # a restart may interrupt a recovery
            return f"find out why {name} does not respond (`drillyard logs {name}{facts.option}`)"
        verb = "start" if not seen.running else "resume" if seen.paused else "restart"
        return f"`drillyard {verb} {name}{facts.option}`"

    return join_names(command(name) for name in found.members[: found.missing or None])


def _find_exit_cause(facts: DiagnosisInput) -> Cause | None:
    """Return the cause of an unexpected exit, based on OOM kills and `EXIT_RULES`.

    If several members exited, the cause that comes first in the rule list wins, and ties go to the member that exited
    first. If a quorum is lost, only the members missing from that quorum are considered.
    """
    order = {name: at for at, name in enumerate((exit_diagnosis.OUT_OF_MEMORY, *(rule.name for rule in EXIT_RULES)))}
    lost = quorums.detect_lost_pd_quorum(facts) or quorums.detect_lost_region_quorum(facts)
    ended = [member for member in facts.unexpected_exits if lost is None or member.name in lost.members]
    causes = [
        cause
        for one in ended
        if (cause := exit_diagnosis.diagnose_oom_kill(one) or exit_diagnosis.diagnose_from_log(one))
    ]
    return min(causes, key=lambda cause: order[cause.name]) if causes else None
