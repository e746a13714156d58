"""Audit log: each action that changes the cluster is recorded in the ledger before it runs and after it finishes."""

from __future__ import annotations

from pathlib import Path

from drillyard.actions.executor import Record
from drillyard.actions.requests import ActionResult, Request
from drillyard.faults.ledger import opened


def make_ledger_recorder(home: Path, deployment: str) -> Record:
    def record(request: Request, answer: ActionResult | None) -> None:
        ended = (answer.outcome.value, answer.why) if answer is not None else ()
        with opened(home) as ledger:
            ledger.add_action(deployment, request.name, request.arguments, request.reason, *ended)

    return record
