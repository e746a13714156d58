"""Tests for faults, such as stutter, that act only through their `hold` function."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

from drillyard.access import OperationContext
from drillyard.errors import RuntimeRefusal
from drillyard.faults import guard, ledger


def test_failed_hold_records_the_reason(tmp_path, monkeypatch):
    async def refused(*_):
        raise RuntimeRefusal("no side container", "pull its image")

    async def nothing(*_):
        return ""

    async def is_undone(*_):
        return True

    functions = {"hold": refused, "effect": nothing, "undo": nothing, "is_undone": is_undone}
    monkeypatch.setitem(guard.KINDS, "stutter", replace(guard.KINDS["stutter"], effect_within_s=0.05, **functions))
    monkeypatch.setattr(guard, "LATE_S", 0.0)
    cluster = SimpleNamespace(process_control=SimpleNamespace(poll_s=0.0))
    monkeypatch.setattr(guard.FaultGuard, "_open_cluster", lambda self, entry: nullcontext(cluster))
    with ledger.opened(tmp_path) as book:
        number = book.intend(ledger.Intent("a", "stutter", "tikv0", {}, None, (), {}))
        asyncio.run(asyncio.wait_for(guard.FaultGuard(OperationContext.for_home(tmp_path), book).run(), 30))
        assert book.fault(number).by == ledger.UndoneBy.FAILED
        assert any("no side container" in note for *_, note in book.state_changes(number))
