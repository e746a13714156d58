"""Builds sample tapes in which a store is killed, diagnosed and restarted."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from drillyard.model.tape import TapeEvent, TapeEventKind


def tape(*more: TapeEvent, restored_at: int = 15, **load: Any) -> tuple[TapeEvent, ...]:
    """Return a tape in which tikv1 is killed at 10 s, diagnosed at 12 s and then restarted, plus `more` events."""
    first = {
        "format": 1,
        "drill": "store-lost",
        "operator": "rules",
        "seed": 7,
        "truth": {"causes": ["killed"], "members": ["tikv1"]},
        "limits": {"diagnose_s": 20, "restore_s": 30, "stays_s": 10},
    }
    events = [
        TapeEvent(0.0, TapeEventKind.TRIAL, first),
        TapeEvent(
            10.0, TapeEventKind.FAULT, {"state": "in effect", "fault": "kill", "target": "tikv1", "effect": "it ended"}
        ),
        TapeEvent(
            10.4, TapeEventKind.INCIDENT, {"event": "opened", "key": "store-down", "text": "tikv1 does not serve"}
        ),
        TapeEvent(12.0, TapeEventKind.DIAGNOSIS, {"cause": "killed", "members": ["tikv1"]}),
        action(12.5, "start", member="tikv1"),
        TapeEvent(
            15.5, TapeEventKind.INCIDENT, {"event": "closed", "key": "store-down", "text": "tikv1 does not serve"}
        ),
        TapeEvent(16.0, TapeEventKind.CLAIM),
        *more,
        TapeEvent(40.0, TapeEventKind.END, {"acknowledged": 5912, "lost": 0, "wrong": 0}),
    ]
    for second in range(1, 40):
        is_ready = not 10 < second < restored_at
        events.append(
            TapeEvent(second, TapeEventKind.HEALTH, {"is_ready": is_ready, "pd_may_fail": 1, "tikv_may_fail": 1})
        )
        failed = 3 if second == 11 else 0
        events.append(TapeEvent(second, TapeEventKind.LOAD, {"operations": 400, "failed": failed, **load}))
    return tuple(sorted(events, key=lambda event: event.at))


def action(at: float, name: str, /, reason: str = "", takes_away: Iterable[str] = (), **arguments: str) -> TapeEvent:
    fields = {"name": name, "arguments": arguments, "reason": reason, "takes_away": list(takes_away)}
    return TapeEvent(at, TapeEventKind.ACTION, {**fields, "outcome": "done", "changes": True})
