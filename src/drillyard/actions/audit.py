"""Audit log: each action that changes the cluster is recorded in the ledger before it runs and after it finishes."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from drillyard.actions.executor import Record
from drillyard.actions.requests import ActionResult, Outcome, Request
from drillyard.faults.ledger import opened


def make_ledger_recorder(home: Path, deployment: str) -> Record:
    def record(request: Request, answer: ActionResult | None) -> None:
        ended = (answer.outcome.value, answer.why) if answer is not None else ()
        with opened(home) as ledger:
            ledger.add_action(deployment, request.name, request.arguments, request.reason, *ended)

    return record


def completed_runs(home: Path, deployment: str, action: str) -> Iterator[tuple[float, float, dict[str, Any]]]:
    """Yield the start time, end time and arguments of each successful run of an action."""
    with opened(home) as ledger:
        rows = ledger.actions(deployment)
    started: dict[str, float] = {}
    for at, name, arguments, _, outcome, _ in rows:
        if name == action and not outcome:
            started[arguments] = at
        elif name == action and outcome == Outcome.DONE and arguments in started:
            yield started.pop(arguments), at, json.loads(arguments)
