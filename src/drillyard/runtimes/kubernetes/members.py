"""Control the servers in pods: send them signals, start them and limit their disk space.

Signals and disk limits are applied by running commands in the containers. A server that is stopped or killed stays
down, because its restarted container waits while `manifests.HOLD_FILE` exists. Drillyard starts the server again by
deleting the pod, which avoids Kubernetes' restart back-off. `kubectl delete pod` has the same effect.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from drillyard.errors import NotSupported, RuntimeRefusal, WrongState
from drillyard.model.deployment import Deployment, Operation, format_name_option
from drillyard.model.member import Ability, DeployedMember, EndedBy
from drillyard.runtimes import placeholder
from drillyard.runtimes.containers import container_run, container_run_state
from drillyard.runtimes.contract import Run, RunState
from drillyard.runtimes.kubernetes import manifests, records
from drillyard.runtimes.kubernetes.api import KubernetesRefused
from drillyard.runtimes.kubernetes.manifests import HOLD_FILE, PID_FILE, Object
from drillyard.runtimes.kubernetes.namespace import POLL_S, Namespace
from drillyard.system.waiting import CLOCK, Deadline, poll_until, run_shielded

EXIT_TIMEOUT_S, START_TIMEOUT_S = 30.0, 120.0
# Wait for the PID file, which a newly started server may not have written yet.
_SIGNAL_SCRIPT = (
    f'until [ -s {PID_FILE} ]; do sleep 1; done; read -r pid <{PID_FILE}; for one; do kill -s "$one" "$pid" || :; done'
)
_STOP_SCRIPT = f": >{HOLD_FILE}; {_SIGNAL_SCRIPT}"
_RESIZE_SCRIPT = (
    'if [ "$2" = 0 ]; then rm -f "$1"; else mkdir -p "${1%/*}" && dd if=/dev/null of="$1" bs=1 seek="$2"; fi'
)
_SIGNALS = {
    Operation.KILL: ("KILL",),
    Operation.STOP: ("CONT", "TERM"),
    Operation.PAUSE: ("STOP",),
    Operation.RESUME: ("CONT",),
}


class PodControl:
    """Member operations on a cluster's pods. Also implements `contract.ProcessControl` and `contract.DiskControl`."""

    poll_s = 1.0

    def __init__(self, namespace: Callable[[], Namespace]) -> None:
        self._namespace = namespace

    async def _pod_of(self, member: DeployedMember) -> Object | None:
        namespace = self._namespace()
        return (await namespace.list_owned("pods")).get(namespace.plan.pods[member.name])

    async def _run_script(self, pod: Object, member: DeployedMember, script: str, *arguments: str) -> None:
        command = "/bin/sh", "-c", script, "sh", *arguments
        await self._namespace().api.run(pod["metadata"]["name"], member.role.value, command)

    # ---- Member operations ----

    async def operate_member(self, name: str, operation: Operation) -> DeployedMember:
        deployment = await self._namespace().deployment()
        member = deployment.member(name)
        _check_state(deployment, member, operation)
        if operation in (Operation.PAUSE, Operation.RESUME):
            await self._send_signal(member, operation)
        elif operation is not Operation.START and member.running and not member.pending:
            await self._stop_member(member, operation, manifests.grace_s(deployment.topology, member.role))
        if operation in (Operation.START, Operation.RESTART):
            await self._start(member)
        return (await self._namespace().deployment()).member(name)

    async def _wait_for_member(self, name: str, is_so: Callable[[DeployedMember], bool], timeout_s: float) -> bool:
        async def check() -> bool | None:
            return is_so((await self._namespace().deployment()).member(name)) or None

        return bool(await poll_until(check, Deadline.after(CLOCK, timeout_s), poll_s=POLL_S))

    async def _stop_member(self, member: DeployedMember, operation: Operation, grace_s: float) -> None:
        def has_ended(now: DeployedMember) -> bool:
            return not now.running or self.current_run(now) != self.current_run(member)

        by = EndedBy(operation.value)
        if operation is not Operation.KILL:
            await self._send_signal(member, Operation.STOP, by)
            if await self._wait_for_member(member.name, has_ended, grace_s):
                return
        await self._send_signal(member, Operation.KILL, by, is_forced=operation is not Operation.KILL)
        if not await self._wait_for_member(member.name, has_ended, EXIT_TIMEOUT_S):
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
            is_held = records.active_hold(pod, member.role.value) is not None
            await namespace.api.delete("pods", pod, 1 if is_held else None)
        old = pod["metadata"]["uid"] if pod else ""
        if not await self._wait_for_member(
            member.name, lambda now: not now.pending and getattr(now.container, "id", "") != old, START_TIMEOUT_S
        ):
            raise KubernetesRefused(
                f"timed out waiting for the new pod of {member.name} to start", "run `drillyard verify` to see why"
            )

    async def _send_signal(
        self, member: DeployedMember, operation: Operation, by: EndedBy = EndedBy.UNKNOWN, *, is_forced: bool = False
    ) -> bool:
        """Signal the member's server and record the operation on the pod.

        Return False if the server already exited.
        """
        pod, run = await self._pod_of(member), self.current_run(member)["run"]
        status = records.container_status(pod, member.role.value) if pod else {}
        if pod is None or status.get("containerID") != run or "running" not in status["state"]:
            return False
        api = self._namespace().api
        if operation is Operation.PAUSE:  # annotate first, so that the pause can be undone after an interruption
            await api.annotate("pods", pod, {records.PAUSE_ANNOTATION: run})
        if operation in (Operation.PAUSE, Operation.RESUME):
            await self._run_script(pod, member, _SIGNAL_SCRIPT, *_SIGNALS[operation])
        else:
            await api.annotate("pods", pod, records.hold_annotation(run, by, CLOCK.now(), is_forced=is_forced))
            await self._stop_server(pod, member, operation)
        if operation is Operation.RESUME:
            await api.annotate("pods", pod, {records.PAUSE_ANNOTATION: None})
        return True

    async def _stop_server(self, pod: Object, member: DeployedMember, operation: Operation) -> None:
        try:
            await self._run_script(pod, member, _STOP_SCRIPT, *_SIGNALS[operation])
        except RuntimeRefusal:  # the exec may have failed only because the container exited
            if not await self._wait_for_member(member.name, lambda now: not now.running, EXIT_TIMEOUT_S / 3):
                await self._namespace().api.annotate("pods", pod, {records.HOLD_ANNOTATION: None})
                raise

    # ---- contract.ProcessControl ----

    def current_run(self, member: DeployedMember) -> Run:
        return container_run(member)

    def describe_run(self, run: Run) -> str:
        return f"the server in {run['container']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        return container_run_state(deployment, run)

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        is_over = self.state(deployment, run) is RunState.OVER
        return not is_over and await run_shielded(self._send_signal(deployment.member(run["member"]), operation))

    async def power_off(self, deployment: Deployment, run: Run) -> bool:
        return await self.send(deployment, run, Operation.KILL)

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> NoReturn:
        raise NotSupported(f"{run['member']} cannot {Ability.STUTTER}")

    async def stopped_fraction(self, run: Run) -> float:
        return 0.0

    # ---- contract.DiskControl ----

    async def limit_space(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        # Shielded so that a cancelled resize cannot complete after the fault has been undone.
        if not await run_shielded(self._resize_placeholder(member, capacity_bytes - limit_bytes)):
            raise WrongState(f"the pod of {member.name} is not running")

    async def renew_space_limit(self, member: DeployedMember, limit_bytes: int) -> bool:
        return True

    async def remove_space_limit(self, member: DeployedMember, *, is_repair: bool = False) -> bool:
        return await self._resize_placeholder(member, 0)

    async def _resize_placeholder(self, member: DeployedMember, size: int) -> bool:
        """Resize the placeholder file that simulates disk usage. Return False if the container is not running.

        This also works if the server inside the container is stopped.
        """
        pod = await self._pod_of(member)
        if pod is None or "running" not in records.container_status(pod, member.role.value).get("state", {}):
            return False
        await self._run_script(pod, member, _RESIZE_SCRIPT, str(placeholder.file_path(Path(manifests.DATA))), str(size))
        return True

    async def sync_delay_obstacle(self, member: DeployedMember) -> str:
        return "it runs in a container"

    async def delay_syncs(self, member: DeployedMember, delay_ms: float) -> NoReturn:
        raise NotSupported(f"{member.name} cannot {Ability.SYNC_DELAY}")

    async def remove_sync_delay(self, member: DeployedMember) -> bool:
        return True

    def directory_usage(self, directory: Path) -> NoReturn:
        raise NotSupported("a pod has no files on this machine")


def _check_state(deployment: Deployment, member: DeployedMember, operation: Operation) -> None:
    option = format_name_option(deployment.name)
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
