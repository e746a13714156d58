"""Summarises a load's progress lines in the way that an application's monitoring would.

Times are given as seconds ago. For each period, `p50_ms` is the median of the per-second medians, and `worst_p99_ms`
is the highest per-second p99.
"""

from __future__ import annotations

import math
import statistics
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from drillyard.clients import calls
from drillyard.load.progress_files import LoadProgress

RECENT_S = 30
MINUTES = 20  # number of one-minute periods reported before the most recent `RECENT_S` seconds
MAX_LISTED = 5
GAP_S = 1.5  # failures at most this many seconds apart count as a single interruption
_CALLS = {"stores": "store_calls", "timestamps": "timestamp_calls"}
_KINDS = {calls.REFUSED: "no-connection"}  # also covers connection timeouts

Lines = Sequence[Mapping[str, Any]]


def summarise_load(load: LoadProgress, names: Mapping[str, str], now: float) -> dict[str, Any] | None:
    """Summarise a load, or return None if it finished too long ago. `names` maps addresses to member names."""
    periods: dict[int, list[Mapping[str, Any]]] = defaultdict(list)  # period 0 is the most recent
    for line in load.lines:
        periods[max(0, math.ceil((now - line["at"] - RECENT_S) / 60))].append(line)
    lines = [line for number in range(MINUTES, -1, -1) for line in periods[number]]
    if not lines and not load.is_running:
        return None
    state = "running" if load.is_running else "finished" if _filter_by_kind(lines, "end") else "gone"
    errors = _filter_by_kind(lines, "failure")[-MAX_LISTED:]
    return job_summary(load.name, state, load.began_at, None if load.is_running else lines[-1]["at"], now) | {
        f"last_{RECENT_S}_s": _summarise_operations(periods[0]) | _summarise_calls(periods[0], names),
        "earlier": [
            _summarise_minute(number, periods[number], names)
            for number in range(1, MINUTES + 1)
            if _filter_by_kind(periods[number], "second")
        ],
        "interruptions": _find_interruptions(_filter_by_kind(lines, "second"), now)[-MAX_LISTED:],
        "latest_errors": [
            {"ago_s": round(now - error["at"]), "key": error["key"], "error": error["why"]} for error in errors
        ],
    }


def job_summary(name: str, state: str, began_at: float, ended_at: float | None, now: float) -> dict[str, Any]:
    ended = {} if ended_at is None else {"ended_ago_s": round(now - ended_at)}
    return {"name": name, "state": state, "started_ago_s": round(now - began_at)} | ended


def _filter_by_kind(lines: Lines, kind: str) -> Lines:
    return [line for line in lines if line["kind"] == kind]


def _summarise_operations(lines: Lines) -> dict[str, Any]:
    seconds = _filter_by_kind(lines, "second")
    served = [second for second in seconds if second["operations"]]
    return {
        "succeeded": sum(second["operations"] for second in seconds),
        "failed": sum(second["failed"] for second in seconds),
        "p50_ms": round(statistics.median(one["p50_ms"] for one in served), 1) if served else None,
        "worst_p99_ms": round(max(one["p99_ms"] for one in served), 1) if served else None,
    }


def _summarise_minute(number: int, lines: Lines, names: Mapping[str, str]) -> dict[str, Any]:
    """Summarise one earlier minute, reducing its RPC statistics to the mean latency and the failures per member."""
    found = {"ago_s": f"{RECENT_S + 60 * (number - 1)} to {RECENT_S + 60 * number}"} | _summarise_operations(lines)
    for service, title in _CALLS.items():
        if by_member := _group_calls_by_member(lines, service, names):
            total = _sum_call_counts([part for parts in by_member.values() for part in parts])
            failed = {name: count for name, parts in by_member.items() if (count := _sum_call_counts(parts)["failed"])}
            found[title] = {"mean_ms": total["mean_ms"]} | ({"failed": failed} if failed else {})
    return found


def _summarise_calls(lines: Lines, names: Mapping[str, str]) -> dict[str, Any]:
    return {
        title: {name: _sum_call_counts(parts) for name, parts in sorted(by_member.items())}
        for service, title in _CALLS.items()
        if (by_member := _group_calls_by_member(lines, service, names))
    }


def _group_calls_by_member(lines: Lines, service: str, names: Mapping[str, str]) -> Mapping[str, Lines]:
    found = defaultdict(list)
    for line in _filter_by_kind(lines, "calls"):
        for address, counts in line[service].items():
            found[names.get(address, address or "no leader found")].append(counts)
    return found


def _sum_call_counts(parts: Lines) -> dict[str, Any]:
    succeeded, failures = sum(part["succeeded"] for part in parts), Counter[str]()
    for part in parts:
        failures.update({_KINDS.get(kind, kind): count for kind, count in part["failures"].items()})
    found = {
        "succeeded": succeeded,
        "failed": failures.total(),
        "mean_ms": round(1000 * sum(part["total_s"] for part in parts) / succeeded, 1) if succeeded else None,
        "max_ms": round(1000 * max(part["longest_s"] for part in parts), 1) if succeeded else None,
    }
    if failures:
        found |= {"failures": dict(failures), "latest_error": [part["why"] for part in parts if part["why"]][-1]}
    return found


def _find_interruptions(seconds: Lines, now: float) -> list[dict[str, int]]:
    """Return the periods in which some operations failed or none succeeded."""
    runs: list[list[Mapping[str, Any]]] = []
    for second in (one for one in seconds if one["failed"] or not (one["operations"] or one.get("is_idle"))):
        if not runs or second["at"] - runs[-1][-1]["at"] > GAP_S:
            runs.append([])
        runs[-1].append(second)
    return [
        {
            "began_ago_s": round(now - run[0]["at"]) + 1,
            "lasted_s": round(run[-1]["at"] - run[0]["at"]) + 1,
            "failed": sum(one["failed"] for one in run),
        }
        for run in runs
    ]
