"""Runs a load as an asyncio task instead of a subprocess. Used in virtual time."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

from drillyard.load.plan import LoadPlan
from drillyard.load.process import LoadRunner


class LoadTask:
    """An in-process load that implements the part of the subprocess interface that `RunningLoad` uses."""

    stdin = returncode = None

    def __init__(self, plan: LoadPlan, job: Mapping[str, Any], line_bytes: int) -> None:
        self.stdout = lines = asyncio.StreamReader(line_bytes)
        core, ignored = plan.core()
        self._load = LoadRunner(plan, core, job, lambda line: lines.feed_data(json.dumps(line).encode() + b"\n"))
        self._task = asyncio.create_task(self._load.run(ignored))
        self._task.add_done_callback(lambda _: lines.feed_eof())

    def terminate(self) -> None:
        self._load.stop()

    def kill(self) -> None:
        self._task.cancel()

    async def wait(self) -> None:
        await asyncio.wait([self._task])
