"""Runs of local members, as `contract.Runs` has them: processes, each identified by pid and start time."""

from __future__ import annotations

import signal

from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.runtimes.contract import Run, RunState
from drillyard.system.processes import identity, signal_if_same

SIGNALS = {Operation.KILL: signal.SIGKILL, Operation.PAUSE: signal.SIGSTOP, Operation.RESUME: signal.SIGCONT}


class ProcessRuns:
    poll_s = 0.0

    def of(self, member: DeployedMember) -> Run:
        return {"member": member.name, "pid": member.pid, "identity": member.identity}

    def title(self, run: Run) -> str:
        return f"process {run['pid']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        import psutil

        if identity(run["pid"] or 0) != str(run["identity"]):
            return RunState.OVER
        try:
            is_stopped = psutil.Process(run["pid"]).status() == psutil.STATUS_STOPPED
        except psutil.Error:
            return RunState.OVER
        return RunState.PAUSED if is_stopped else RunState.RUNNING

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        return signal_if_same(run["pid"], run["identity"], SIGNALS[operation])
