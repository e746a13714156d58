"""Runs an `exec:` operator against a session, without a full trial."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor
from drillyard.model.tape import TapeEventKind
from drillyard.operators.registry import OperatorOptions, create_operator
from drillyard.operators.session import OperatorSession, SessionTerms
from tests.support.fake_cluster import troubled
from tests.support.waiting import until

TASK = "You are on call.\nSay `done` at the end."
EXAMPLES = Path(__file__).parents[2] / "examples"


class ProgramRun:
    def __init__(self, folder: Path, *words: object, cluster: ClusterAccess | None = None, **options: Any) -> None:
        self.events: list[tuple[TapeEventKind, dict[str, Any]]] = []
        self.heard: list[str] = []
        self.cluster = cluster or troubled()
        self.output = folder / "output"
        self.session = OperatorSession(
            ActionExecutor(self.cluster),
            {"killed": "a member was ended"},
            lambda kind, **fields: self.events.append((kind, fields)),
            terms=SessionTerms(task=TASK, output=self.output),
        )
        command = f"exec:{shlex.join(map(str, words))}"
        self.operator = create_operator(
            command, 1, folder / "home", self.heard.append, "drill", OperatorOptions(**options)
        )

    async def operate(self) -> str:
        """Run the program until it exits and return its output."""
        await asyncio.wait_for(self.operator.operate(self.session), 100)
        return self.output.read_text()

    def of(self, kind: TapeEventKind) -> list[dict[str, Any]]:
        return [fields for each, fields in self.events if each is kind]


def kill_during(folder: Path, script: str, has_begun: Callable[[str], object], **options: Any) -> str:
    """Run a shell script as the operator, SIGKILL the process that hosts its session, and return the output."""
    run = f"ProgramRun(Path({str(folder)!r}), 'sh', '-c', {script!r}, **{options!r})"
    code = f"import asyncio; from tests.support.program_run import Path, ProgramRun; asyncio.run({run}.operate())"
    output = folder / "output"
    with subprocess.Popen([sys.executable, "-c", code], env=os.environ | {"PYTHONPATH": ":".join(sys.path)}) as process:
        try:
            until(lambda: output.exists() and has_begun(output.read_text()), timeout_s=60)
        finally:
            process.send_signal(signal.SIGKILL)
    return output.read_text()
