"""Implementation of `contract.ProcessControl` for local processes, which are identified by PID and start time."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from typing import TYPE_CHECKING

from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.runtimes.contract import Run, RunState
from drillyard.system.processes import identity, signal_if_same

if TYPE_CHECKING:
    import psutil

SAMPLES, SAMPLE_S = 50, 0.007
SIGNALS = {Operation.KILL: signal.SIGKILL, Operation.PAUSE: signal.SIGSTOP, Operation.RESUME: signal.SIGCONT}


class LocalProcessControl:
    poll_s = 0.0

    def current_run(self, member: DeployedMember) -> Run:
        return {"member": member.name, "pid": member.pid, "identity": member.identity}

    def describe_run(self, run: Run) -> str:
        return f"process {run['pid']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        process = _find_process(run)
        return RunState.OVER if process is None else _process_state(process)

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        return signal_if_same(run["pid"], run["identity"], SIGNALS[operation])

    async def power_off(self, deployment: Deployment, run: Run) -> bool:
        return await self.send(deployment, run, Operation.KILL)

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> None:
        import psutil

        process = _find_process(run)
        with contextlib.suppress(psutil.NoSuchProcess):
            while process is not None and _process_state(process) is not RunState.OVER:
                process.suspend()
                try:
                    await asyncio.sleep(stop_s)
                finally:
                    with contextlib.suppress(psutil.NoSuchProcess):  # this error must not mask a cancellation
                        process.resume()
                await asyncio.sleep(run_s)

    async def stopped_fraction(self, run: Run) -> float:
        process, stopped = _find_process(run), 0
        for _ in range(SAMPLES):
            stopped += process is not None and _process_state(process) is RunState.PAUSED
            await asyncio.sleep(SAMPLE_S)
        return stopped / SAMPLES


def _find_process(run: Run) -> psutil.Process | None:
    """Return the process that `run` identifies, or None if it has exited.

    psutil guards against PID reuse by checking the start time before each signal. `processes.identity` could do the
    same, but needs a subprocess on macOS.
    """
    import psutil

    try:
        process = psutil.Process(run["pid"] or 0)
    except psutil.Error:
        return None
    return process if identity(process.pid) == str(run["identity"]) else None


def _process_state(process: psutil.Process) -> RunState:
    import psutil

    try:
        status = process.status()
    except psutil.Error:
        return RunState.OVER
    return {psutil.STATUS_STOPPED: RunState.PAUSED, psutil.STATUS_ZOMBIE: RunState.OVER}.get(status, RunState.RUNNING)
