"""Diagnoses why a member exited, by checking for an OOM kill, then the log tail, then the exit signal.

Healthy servers also log alarming warnings. A fix that destroys data is therefore only suggested if the run that
exited logged a matching fatal error.
"""

from __future__ import annotations

import re

from drillyard.health.causes.cause import KEPT, Cause
from drillyard.health.causes.exit_rules import END_RULES, EndRule
from drillyard.health.exits import CRASHES, EndedMember, how_ended
from drillyard.health.log_lines import FATAL, find, level_of, logged_at, of_last_run, panic_in, quoted
from drillyard.model.member import Ability, EndedBy

OUT_OF_MEMORY = "out-of-memory"
MORE_MEMORY = "give it more memory; for a store, you can also lower `storage.block-cache.capacity`"
LAST_LINES_S = 60.0  # lines logged more than this long before an exit are considered unrelated
START_NOTED_S = 2.0  # allowance for the delay between a process starting and its start time being recorded
LINES = 500  # length of the log tail to read; a real PD logs about 200 lines during shutdown
# The messages that PD, TiKV and emulated members log when they receive a shutdown signal.
_SIGNALLED = re.compile(
    r"got signal to exit|receive signal \S+, (?:stopping server|starting graceful shutdown)|received signal to exit",
    re.IGNORECASE,
)


def cause_of(ended: EndedMember) -> Cause | None:
    """Return the cause of an unexpected exit, or None if the exit was requested or cannot be explained."""
    return None if ended.end.asked else cause_by_kernel(ended) or cause_by_log_lines(ended) or cause_by_signal(ended)


def cause_by_kernel(ended: EndedMember) -> Cause | None:
    if not ended.end.is_oom:
        return None
    fix = "raise its memory limit (PD_MEMORY or TIKV_MEMORY)" if ended.member.container is not None else MORE_MEMORY
    return Cause(OUT_OF_MEMORY, f"{ended.name} {how_ended(ended.end)}", KEPT, fix, (ended.name,))


def cause_by_log_lines(ended: EndedMember) -> Cause | None:
    """Return the cause from the first exit rule that matches the runtime's report or the member's log tail."""
    end = ended.end
    is_from_outside = end.signal is not None and end.signal not in CRASHES
    lines = () if is_from_outside else _last_lines(ended)
    if end.code == 0 and _was_signalled(ended, lines):
        lines = ()  # it shut down cleanly on a signal, so earlier errors did not cause the exit
    fatal = [line for line in lines if level_of(line) in FATAL]
    plain = [line for line in lines if not level_of(line)]
    is_explained = end.code == 0 or panic_in(lines) is not None or _was_signalled(ended, lines)
    complaints = [] if is_explained else [line for line in lines if level_of(line) in ("ERROR", "WARN")]
    proof = fatal or (plain if end.code != 0 else [])
    searches = [(rule, proof if rule.destroys_data else [end.error, *fatal, *plain]) for rule in END_RULES]
    searches += [(rule, complaints) for rule in END_RULES if not rule.destroys_data]
    for rule, evidence in searches:
        words = quoted(end.error) if rule.by is end.by else find(rule.pattern, evidence) if rule.pattern else None
        if words is not None:
            text = rule.text.format(member=ended.name, found=words)
            return Cause(rule.name, text, rule.data, _fix(rule, ended), (ended.name,))
    return None


def is_known(line: str) -> bool:
    """True if the log line matches an exit rule."""
    is_fatal = level_of(line) in ("", *FATAL)
    return any(
        find(rule.pattern, [line]) for rule in END_RULES if rule.pattern and (is_fatal or not rule.destroys_data)
    )


def refused_store_id(ended: EndedMember) -> int | None:
    """Return the store ID that PD rejected with a "duplicated store address" error, if the log shows one."""
    found = find(r"duplicated store address: id:(?P<found>\d{1,20})", _last_lines(ended))
    return int(found) if found else None


def _fix(rule: EndRule, ended: EndedMember) -> str:
    if rule.is_replaced and Ability.REPLACE in ended.member.abilities:
        return f"`drillyard replace {ended.name}{ended.option}`"
    return rule.fix.format(option=ended.option)


def cause_by_signal(ended: EndedMember) -> Cause | None:
    """Return the cause `crashed` or `killed`, or None if neither applies.

    Servers exit cleanly on a shutdown signal, so the log is checked as well as the exit status.
    """
    end, name, lines = ended.end, ended.name, _last_lines(ended)
    panic = panic_in(reversed(lines)) if end.code or end.signal in CRASHES else None
    if panic is not None or end.signal in CRASHES:
        fix = f"check its log (`drillyard logs {name}{ended.option}`)"
        return Cause("crashed", f"{name} crashed: {panic}" if panic else f"{name} {how_ended(end)}", KEPT, fix, (name,))
    if end.signal is None and not _was_signalled(ended, lines):
        return None
    how = (
        how_ended(end) if end.signal is not None or end.by is EndedBy.DOCKER else "was terminated by an external signal"
    )
    return Cause("killed", f"{name} {how}", KEPT, f"`drillyard start {name}{ended.option}`", (name,))


def _was_signalled(ended: EndedMember, lines: tuple[str, ...]) -> bool:
    return ended.end.by is EndedBy.DOCKER or any(_SIGNALLED.search(line) for line in lines)


def _last_lines(ended: EndedMember) -> tuple[str, ...]:
    """Return the lines that the member logged shortly before it exited, newest first.

    A real TiKV can exit before it logs its welcome line. Timestamps are then the only way to exclude lines from the
    previous run.
    """
    at, started_at = ended.end.at, ended.member.started_at
    since = at - LAST_LINES_S
    if started_at is not None and started_at <= at:
        since = max(since, started_at - START_NOTED_S)
    return tuple(line for line in reversed(of_last_run(ended.lines)) if logged_at(line, at) >= since)
