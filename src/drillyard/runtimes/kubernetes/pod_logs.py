"""Read pod logs. Kubernetes deletes logs with their pods, so `down` saves the last lines locally."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, Callable, Iterable
from pathlib import Path

from drillyard.model.deployment import LogTail
from drillyard.runtimes import logs
from drillyard.runtimes.kubernetes import records
from drillyard.runtimes.kubernetes.api import KubernetesRefused
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.namespace import Namespace

SAVED_LINES = 5000
RETRY_S = 1.0


def _saved_log_path(namespace: Namespace, member: str) -> Path:
    return namespace.plan.directory / "logs" / f"{member}.log"


def _container_name(namespace: Namespace, member: str) -> str:
    return namespace.plan.topology.member(member).role.value


async def _read_log(
    namespace: Namespace, member: str, pod: Object, lines: int, *, of_end: bool = False
) -> tuple[str, bytes]:
    """Read a member's log. Return the kubectl command that shows the same log, and the log text.

    For a stopped server, the log comes from the container in which the server last ran.
    """
    name, container, place = pod["metadata"]["name"], _container_name(namespace, member), namespace.plan.place
    status = records.container_status(pod, container)
    is_ended = of_end or records.active_hold(pod, container) is not None
    is_previous = is_ended and "running" in status.get("state", {}) and bool(status.get("lastState"))
    text = await namespace.api.log(name, container, lines, is_previous=is_previous) if lines else b""
    # The container may have restarted before the pod's status was updated.
    if lines and is_ended and not is_previous and not text:
        text = await namespace.api.log(name, container, lines, is_previous=True)
        is_previous = bool(text)
    return f"kubectl --context {place.context} -n {place.namespace} logs {name}{' --previous' * is_previous}", text


async def tail(namespace: Namespace, member: str, lines: int, *, of_end: bool) -> LogTail:
    pod = await namespace.api.get("pods", namespace.plan.pods[member])
    if pod is None and (namespace.plan.is_attached or await namespace.list_owned("statefulsets")):
        # Any saved log is from an earlier run.
        place = namespace.plan.place
        return LogTail(f"kubectl --context {place.context} -n {place.namespace} get events", ())
    if pod is None:
        return LogTail(
            str(_saved_log_path(namespace, member)), logs.tail_lines(_saved_log_path(namespace, member), lines)
        )
    command, text = await _read_log(namespace, member, pod, lines, of_end=of_end)
    return LogTail(command, logs.last_lines(text, lines))


async def _read_all_logs(namespace: Namespace, pods: dict[str, Object]) -> dict[str, bytes]:
    there = {member: pods[pod] for member, pod in namespace.plan.pods.items() if pod in pods}
    texts = await asyncio.gather(*(_read_log(namespace, member, pod, SAVED_LINES) for member, pod in there.items()))
    return {member: text for member, (_, text) in zip(there, texts, strict=True)}


async def save_logs(namespace: Namespace) -> None:
    with contextlib.suppress(KubernetesRefused):  # an unreachable node must not block `down`
        for member, text in (await _read_all_logs(namespace, await namespace.list_owned("pods"))).items():
            _saved_log_path(namespace, member).parent.mkdir(mode=0o700, exist_ok=True)
            _saved_log_path(namespace, member).write_bytes(text)


async def diagnostics(namespace: Namespace) -> dict[str, bytes]:
    """Collect logs, pod statuses and events. Pod specs are omitted because their environment may contain secrets."""
    pods, events = await namespace.list_owned("pods"), (await namespace.api.list("events")).values()
    event_lines = (
        f"{event.get('lastTimestamp')} {event['involvedObject'].get('name')} {event.get('reason')}: "
        f"{event.get('message')}"
        for event in events
    )
    return {
        **{f"logs/{member}.log": text for member, text in (await _read_all_logs(namespace, pods)).items()},
        **{f"kubernetes/{name}.json": json.dumps(pod["status"], indent=1).encode() for name, pod in pods.items()},
        "kubernetes/events.txt": "".join(f"{line}\n" for line in sorted(event_lines)).encode(),
    }


async def follow(namespace: Callable[[], Namespace], members: Iterable[str]) -> AsyncGenerator[tuple[str, str], None]:
    """Yield new log lines from the members, continuing across container restarts and pod replacements."""
    lines: asyncio.Queue[tuple[str, str]] = asyncio.Queue(1000)

    async def read(member: str) -> None:
        followed, is_first = "", True
        while (now := namespace()).plan.pods.get(member):
            name, container = now.plan.pods[member], _container_name(now, member)
            with contextlib.suppress(KubernetesRefused):  # the container has not been created yet, or is gone
                status = records.container_status(pod, container) if (pod := await now.api.get("pods", name)) else {}
                if "running" in status.get("state", {}):
                    only_new = {"tailLines": 0} if is_first or followed == status["containerID"] else {}
                    followed = status["containerID"]
                    async for line in now.api.stream_lines(
                        "pods", name, "log", container=container, follow=True, **only_new
                    ):
                        await lines.put((member, line))
            is_first = False
            await asyncio.sleep(RETRY_S)

    readers = asyncio.gather(*map(read, members))
    try:
        while not readers.done():
            waiting = asyncio.ensure_future(lines.get())
            try:
                await asyncio.wait([waiting, readers], return_when=asyncio.FIRST_COMPLETED)  # type: ignore[type-var]
                if waiting.done():
                    yield waiting.result()
            finally:
                waiting.cancel()
        readers.result()
    finally:
        readers.cancel()
        await asyncio.gather(readers, return_exceptions=True)
