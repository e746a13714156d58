"""Tests that a load reports an error when there is no disk space left for its history."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from drillyard.load.history import HistoryWriteFailed
from drillyard.load.plan import LoadPlan
from drillyard.load.process import LoadRunner, print_line


def test_multiple_disk_full_errors_are_reported_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run(self: LoadRunner, ignored: tuple[str, ...]) -> int:
        lost = [HistoryWriteFailed("the history x cannot be written: No space left on device") for _ in range(2)]
        raise ExceptionGroup("operations", [ExceptionGroup("more", lost)])

    monkeypatch.setattr(LoadRunner, "_run", run)
    core: Any = None
    load = LoadRunner(LoadPlan("a"), core, {"pd": []}, print_line)
    assert asyncio.run(load.run(())) != 0
    assert json.loads(capsys.readouterr().out)["why"] == "the history x cannot be written: No space left on device"
