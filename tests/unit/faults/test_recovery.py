"""Tests for recovering faults when no fault guard is running."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from drillyard.faults import inject, ledger
from drillyard.system.waiting import Clock


def test_fault_being_added_is_not_treated_as_orphaned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process that adds the fault exits normally while `recover` is starting a guard."""
    alive = [True]
    monkeypatch.setattr(inject, "is_alive", lambda owner: alive[0])
    monkeypatch.setattr(inject, "launch", lambda home: alive.__setitem__(0, False))

    async def deployment(name: str) -> Any:
        return SimpleNamespace(is_up=True)

    with ledger.opened(tmp_path) as book:
        book.intend(ledger.Intent("a", "latency", "tikv1", {}, 60.0, ("x",), {}, ledger.Owner(os.getpid(), "1")))
    yard: Any = SimpleNamespace(home=tmp_path, clock=Clock(), runtime=SimpleNamespace(deployment=deployment))
    assert asyncio.run(asyncio.wait_for(inject.heal_overdue_faults(yard), 5)) == ()
    assert not alive[0], "a guard must have been started"
