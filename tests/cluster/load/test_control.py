"""Tests of how `RunningLoad` stops the workload subprocess."""

from __future__ import annotations

import asyncio
import json
import signal
from typing import Any

import pytest

from drillyard.load.control import RunningLoad


class FakeProcess:
    """A fake subprocess that outputs one line per kind and records its signals. The test decides when it exits."""

    def __init__(self, *kinds: str) -> None:
        self.stdout = asyncio.StreamReader()
        self.signals: list[int] = []
        for kind in kinds:
            self.stdout.feed_data(json.dumps({"kind": kind}).encode() + b"\n")

    def terminate(self) -> None:
        self.signals.append(signal.SIGTERM)

    def kill(self) -> None:
        self.signals.append(signal.SIGKILL)

    async def wait(self) -> int:
        return 0


@pytest.mark.parametrize(
    ("lines", "signals"),
    [
        (["started", "ready"], [signal.SIGTERM, signal.SIGKILL]),
        (["started", "ready", "end"], []),
        (["refused"], []),
    ],
)
def test_a_process_that_ends_by_itself_gets_no_signal(lines: list[str], signals: list[int]) -> None:
    """The process may already have exited, and its PID may have been reused."""

    async def run() -> list[int]:
        process: Any = FakeProcess(*lines)
        running = RunningLoad(process)
        async for line in running.follow():
            if line["kind"] == lines[-1]:
                break
        running.interrupt()
        killing = asyncio.create_task(running.kill())
        await asyncio.sleep(0)
        process.stdout.feed_eof()
        await killing
        found: list[int] = process.signals
        return found

    assert asyncio.run(run()) == signals
