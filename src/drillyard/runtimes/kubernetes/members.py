"""Signal, start and limit the disk space of servers in pods, by running commands in their containers.

A server that is stopped or killed stays down, because its restarted container waits while `manifests.HOLD` exists. To
start the server, the pod is deleted. This avoids Kubernetes' restart back-off, and means that `kubectl delete pod`
also starts it.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from drillyard.errors import NotSupported, RuntimeRefusal, WrongState
from drillyard.model.deployment import Deployment, Operation, name_option
from drillyard.model.member import Ability, DeployedMember, EndedBy
from drillyard.runtimes import placeholder
from drillyard.runtimes.containers import run_of, state_of_run
from drillyard.runtimes.contract import Run, RunState
from drillyard.runtimes.kubernetes import manifests, records
from drillyard.runtimes.kubernetes.api import KubernetesRefused
from drillyard.runtimes.kubernetes.manifests import HOLD, PID, Object
from drillyard.runtimes.kubernetes.namespace import POLL_S, Namespace
from drillyard.system.waiting import CLOCK, Deadline, to_its_end, until

END_S, START_S = 30.0, 120.0
# Wait for the PID file, which a newly started server may not have written yet.
_SIGNAL = f'until [ -s {PID} ]; do sleep 1; done; read -r pid <{PID}; for one; do kill -s "$one" "$pid" || :; done'
_END = f": >{HOLD}; {_SIGNAL}"
_RESIZE = 'if [ "$2" = 0 ]; then rm -f "$1"; else mkdir -p "${1%/*}" && dd if=/dev/null of="$1" bs=1 seek="$2"; fi'
_SIGNALS = {
    Operation.KILL: ("KILL",),
    Operation.STOP: ("CONT", "TERM"),
    Operation.PAUSE: ("STOP",),
    Operation.RESUME: ("CONT",),
}


class Pods:
    """Member operations on a cluster's pods. Also implements `contract.Runs` and `contract.Disks`."""

    poll_s = 1.0

    def __init__(self, namespace: Callable[[], Namespace]) -> None:
        self._namespace = namespace

    async def _pod_of(self, member: DeployedMember) -> Object | None:
        namespace = self._namespace()
        return (await namespace.ours("pods")).get(namespace.plan.pods[member.name])

    async def _shell(self, pod: Object, member: DeployedMember, script: str, *arguments: str) -> None:
        command = "/bin/sh", "-c", script, "sh", *arguments
        await self._namespace().api.run(pod["metadata"]["name"], member.role.value, command)

    # ---- Member operations ----

    async def act(self, name: str, operation: Operation) -> DeployedMember:
        deployment = await self._namespace().deployment()
        member = deployment.member(name)
        _check_state(deployment, member, operation)
        if operation in (Operation.PAUSE, Operation.RESUME):
            await self._send(member, operation)
        elif operation is not Operation.START and member.running and not member.pending:
            await self._end(member, operation, manifests.grace_s(deployment.topology, member.role))
        if operation in (Operation.START, Operation.RESTART):
            await self._start(member)
        return (await self._namespace().deployment()).member(name)

    async def _until(self, name: str, is_so: Callable[[DeployedMember], bool], timeout_s: float) -> bool:
        async def check() -> bool | None:
            return is_so((await self._namespace().deployment()).member(name)) or None

        return bool(await until(check, Deadline.after(CLOCK, timeout_s), poll_s=POLL_S))

    async def _end(self, member: DeployedMember, operation: Operation, grace_s: float) -> None:
        def has_ended(now: DeployedMember) -> bool:
            return not now.running or self.of(now) != self.of(member)

        by = EndedBy(operation.value)
        if operation is not Operation.KILL:
            await self._send(member, Operation.STOP, by)
            if await self._until(member.name, has_ended, grace_s):
                return
        await self._send(member, Operation.KILL, by, is_forced=operation is not Operation.KILL)
        if not await self._until(member.name, has_ended, END_S):
            raise KubernetesRefused(f"timed out waiting for {member.name} to exit", "see `kubectl describe pod`")

    async def _start(self, member: DeployedMember) -> None:
        namespace, pod = self._namespace(), await self._pod_of(member)
        if pod is None and namespace.plan.holds_stores:
            raise WrongState(
                f"{member.name} cannot start until PD serves timestamps",
                "run `drillyard verify --wait` to start it once PD is ready",
            )
        if pod is None:
            await namespace.apply()
        else:
            is_held = records.hold_of(pod, member.role.value) is not None
            await namespace.api.delete("pods", pod, 1 if is_held else None)
        old = pod["metadata"]["uid"] if pod else ""
        if not await self._until(
            member.name, lambda now: not now.pending and getattr(now.container, "id", "") != old, START_S
        ):
            raise KubernetesRefused(
                f"timed out waiting for the new pod of {member.name} to start", "run `drillyard verify` to see why"
            )

    async def _send(
        self, member: DeployedMember, operation: Operation, by: EndedBy = EndedBy.UNKNOWN, *, is_forced: bool = False
    ) -> bool:
        """Signal the member's server and record the operation on its pod. Return False if it has already exited."""
        pod, run = await self._pod_of(member), self.of(member)["run"]
        status = records.status_of(pod, member.role.value) if pod else {}
        if pod is None or status.get("containerID") != run or "running" not in status["state"]:
            return False
        api = self._namespace().api
        if operation is Operation.PAUSE:  # annotate first, so that the pause can be undone after an interruption
            await api.annotate("pods", pod, {records.PAUSED: run})
        if operation in (Operation.PAUSE, Operation.RESUME):
            await self._shell(pod, member, _SIGNAL, *_SIGNALS[operation])
        else:
            await api.annotate("pods", pod, records.held_by(run, by, CLOCK.now(), is_forced=is_forced))
            await self._end_server(pod, member, operation)
        if operation is Operation.RESUME:
            await api.annotate("pods", pod, {records.PAUSED: None})
        return True

    async def _end_server(self, pod: Object, member: DeployedMember, operation: Operation) -> None:
        try:
            await self._shell(pod, member, _END, *_SIGNALS[operation])
        except RuntimeRefusal:  # the exec may have failed only because the container exited
            if not await self._until(member.name, lambda now: not now.running, END_S / 3):
                await self._namespace().api.annotate("pods", pod, {records.HELD: None})
                raise

    # ---- contract.Runs ----

    def of(self, member: DeployedMember) -> Run:
        return run_of(member)

    def title(self, run: Run) -> str:
        return f"the server in {run['container']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        return state_of_run(deployment, run)

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        is_over = self.state(deployment, run) is RunState.OVER
        return not is_over and await to_its_end(self._send(deployment.member(run["member"]), operation))

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> NoReturn:
        raise NotSupported(f"{run['member']} cannot {Ability.STUTTER}")

    async def stopped_share(self, run: Run) -> float:
        return 0.0

    # ---- contract.Disks ----

    async def limit(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        # Shielded so that a cancelled resize cannot complete after the fault has been undone.
        if not await to_its_end(self._resize(member, capacity_bytes - limit_bytes)):
            raise WrongState(f"the pod of {member.name} is not running")

    async def renew(self, member: DeployedMember, limit_bytes: int) -> bool:
        return True

    async def free(self, member: DeployedMember) -> bool:
        return await self._resize(member, 0)

    async def _resize(self, member: DeployedMember, size: int) -> bool:
        """Resize the placeholder file, even if the server is stopped. Return False if the container is not running."""
        pod = await self._pod_of(member)
        if pod is None or "running" not in records.status_of(pod, member.role.value).get("state", {}):
            return False
        await self._shell(pod, member, _RESIZE, str(placeholder.path_in(Path(manifests.DATA))), str(size))
        return True

    async def delay_syncs(self, member: DeployedMember, delay_ms: float) -> NoReturn:
        raise NotSupported(f"{member.name} cannot {Ability.SYNC_DELAY}")

    async def end_delay(self, member: DeployedMember) -> bool:
        return True

    def use_of(self, directory: Path) -> NoReturn:
        raise NotSupported("a pod has no files on this machine")


def _check_state(deployment: Deployment, member: DeployedMember, operation: Operation) -> None:
    option = name_option(deployment.name)
    if not deployment.is_up and not any(one.container for one in deployment.members):
        raise WrongState(f"cluster {deployment.name!r} is down", f"bring it up first (`drillyard up{option}`)")
    problems = (
        ("is starting", bool(member.pending)),
        ("is already running", operation is Operation.START and member.running),
        ("is not running", operation not in (Operation.START, Operation.RESTART) and not member.running),
        ("is already paused", operation is Operation.PAUSE and member.paused),
        ("is not paused", operation is Operation.RESUME and not member.paused),
    )
    for problem, is_so in problems:
        if is_so:
            raise WrongState(f"{member.name} {problem}", f"see `drillyard status{option}`")
