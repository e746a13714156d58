"""Diagnoses why a member exited, by checking for an OOM kill, then the log tail, then the exit signal.

Even healthy servers log alarming warnings, so a warning is not enough to suggest a fix that destroys data. Such a fix
requires a matching fatal error from the very process that exited.
"""

from __future__ import annotations

import re

from drillyard.health.causes.cause import NO_DATA_LOST, Cause
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.exits import CRASH_SIGNALS, ExitedMember, describe_exit
from drillyard.health.log_lines import (
    FATAL,
    clean_excerpt,
    find_panic,
    last_run_lines,
    parse_log_level,
    parse_log_time,
    search_log,
)
from drillyard.model.member import EndedBy

OUT_OF_MEMORY = "out-of-memory"
OUT_OF_MEMORY_FIX = "give it more memory; for a store, you can also lower `storage.block-cache.capacity`"
LOG_WINDOW_S = 60.0  # lines logged more than this long before an exit are considered unrelated
START_TIME_SLACK_S = 2.0  # allowance for the delay between a process starting and its start time being recorded
LOG_TAIL_LINES = 500  # length of the log tail to read; a real PD logs about 200 lines during shutdown
# The messages that PD, TiKV and emulated members log when they receive a shutdown signal.
_SIGNALLED = re.compile(
    r"got signal to exit|receive signal \S+, (?:stopping server|starting graceful shutdown)|received signal to exit",
    re.IGNORECASE,
)


def diagnose_exit(ended: ExitedMember) -> Cause | None:
    """Return the cause of an unexpected exit, or None if the exit was requested or cannot be explained."""
    return (
        None
        if ended.last_exit.asked
        else diagnose_oom_kill(ended) or diagnose_from_log(ended) or diagnose_from_signal(ended)
    )


def diagnose_oom_kill(ended: ExitedMember) -> Cause | None:
    if not ended.last_exit.is_oom:
        return None
    fix = (
        "raise its memory limit (PD_MEMORY or TIKV_MEMORY)" if ended.member.container is not None else OUT_OF_MEMORY_FIX
    )
    return Cause(OUT_OF_MEMORY, f"{ended.name} {describe_exit(ended.last_exit)}", NO_DATA_LOST, fix, (ended.name,))


def diagnose_from_log(ended: ExitedMember) -> Cause | None:
    """Match the member's exit record and log tail against `EXIT_RULES`, and return the first matching cause."""
    end = ended.last_exit
    is_from_outside = end.signal is not None and end.signal not in CRASH_SIGNALS
    lines = () if is_from_outside else _lines_before_exit(ended)
    if end.code == 0 and _was_signalled(ended, lines):
        lines = ()  # the member shut down cleanly on a signal, so earlier errors did not cause the exit
    fatal = [line for line in lines if parse_log_level(line) in FATAL]
    plain = [line for line in lines if not parse_log_level(line)]
    is_explained = end.code == 0 or find_panic(lines) is not None or _was_signalled(ended, lines)
    complaints = [] if is_explained else [line for line in lines if parse_log_level(line) in ("ERROR", "WARN")]
    proof = fatal or (plain if end.code != 0 else [])
    searches = [(rule, proof if rule.destroys_data else [end.error, *fatal, *plain]) for rule in EXIT_RULES]
    searches += [(rule, complaints) for rule in EXIT_RULES if not rule.destroys_data]
    for rule, evidence in searches:
        words = (
            clean_excerpt(end.error)
            if rule.by is end.by
            else search_log(rule.pattern, evidence)
            if rule.pattern
            else None
        )
        if words is not None:
            text = rule.text.format(member=ended.name, found=words)
            fix = rule.fix.format(member=ended.name, option=ended.option)
            return Cause(rule.name, text, rule.data, fix, (ended.name,))
    return None


def matches_exit_rule(line: str) -> bool:
    """True if the log line matches an exit rule."""
    is_fatal = parse_log_level(line) in ("", *FATAL)
    return any(
        search_log(rule.pattern, [line]) for rule in EXIT_RULES if rule.pattern and (is_fatal or not rule.destroys_data)
    )


def find_rejected_store_id(ended: ExitedMember) -> int | None:
    """Return the store ID that PD rejected with a "duplicated store address" error, if the log shows one."""
    found = search_log(r"duplicated store address: id:(?P<found>\d{1,20})", _lines_before_exit(ended))
    return int(found) if found else None


def diagnose_from_signal(ended: ExitedMember) -> Cause | None:
    """Return the cause `crashed` or `killed`, or None if neither applies.

    Servers exit cleanly on a shutdown signal, so the log is checked as well as the exit status.
    """
    end, name, lines = ended.last_exit, ended.name, _lines_before_exit(ended)
    panic = find_panic(reversed(lines)) if end.code or end.signal in CRASH_SIGNALS else None
    if panic is not None or end.signal in CRASH_SIGNALS:
        fix = f"check its log (`drillyard logs {name}{ended.option}`)"
        return Cause(
            "crashed",
            f"{name} crashed: {panic}" if panic else f"{name} {describe_exit(end)}",
            NO_DATA_LOST,
            fix,
            (name,),
        )
    if end.signal is None and not _was_signalled(ended, lines):
        return None
    how = (
        describe_exit(end)
        if end.signal is not None or end.by is EndedBy.DOCKER
        else "was terminated by an external signal"
    )
    return Cause("killed", f"{name} {how}", NO_DATA_LOST, f"`drillyard start {name}{ended.option}`", (name,))


def _was_signalled(ended: ExitedMember, lines: tuple[str, ...]) -> bool:
    return ended.last_exit.by is EndedBy.DOCKER or any(_SIGNALLED.search(line) for line in lines)


def _lines_before_exit(ended: ExitedMember) -> tuple[str, ...]:
    """Return the lines that the member logged shortly before it exited, newest first.

    A "Welcome to TiKV" line normally marks the latest start, but a real TiKV can exit before logging that line.
    Timestamps are then the only way to exclude lines from before the latest start.
    """
    at, started_at = ended.last_exit.at, ended.member.started_at
    since = at - LOG_WINDOW_S
    if started_at is not None and started_at <= at:
        since = max(since, started_at - START_TIME_SLACK_S)
    return tuple(line for line in reversed(last_run_lines(ended.lines)) if parse_log_time(line, at) >= since)
