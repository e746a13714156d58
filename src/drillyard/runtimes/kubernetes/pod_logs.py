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

KEPT_LINES = 5000
AGAIN_S = 1.0


def _kept(namespace: Namespace, member: str) -> Path:
    return namespace.plan.directory / "logs" / f"{member}.log"


def _container(namespace: Namespace, member: str) -> str:
    return namespace.plan.topology.member(member).role.value


async def _text(
    namespace: Namespace, member: str, pod: Object, lines: int, *, of_end: bool = False
) -> tuple[str, bytes]:
    """Return the equivalent kubectl command and the log text. For a stopped server, read the log of its last run."""
    name, container, place = pod["metadata"]["name"], _container(namespace, member), namespace.plan.place
    status = records.status_of(pod, container)
    is_ended = of_end or records.hold_of(pod, container) is not None
    is_previous = is_ended and "running" in status.get("state", {}) and bool(status.get("lastState"))
    text = await namespace.api.log(name, container, lines, is_previous=is_previous) if lines else b""
    # The container may have restarted before the pod's status was updated.
    if lines and is_ended and not is_previous and not text:
        text = await namespace.api.log(name, container, lines, is_previous=True)
        is_previous = bool(text)
    return f"kubectl --context {place.context} -n {place.namespace} logs {name}{' --previous' * is_previous}", text


async def tail(namespace: Namespace, member: str, lines: int, *, of_end: bool) -> LogTail:
    pod = await namespace.api.get("pods", namespace.plan.pods[member])
    if pod is None:
        return LogTail(str(_kept(namespace, member)), logs.tail_lines(_kept(namespace, member), lines))
    command, text = await _text(namespace, member, pod, lines, of_end=of_end)
    return LogTail(command, logs.last_lines(text, lines))


async def _all(namespace: Namespace, pods: dict[str, Object]) -> dict[str, bytes]:
    there = {member: pods[pod] for member, pod in namespace.plan.pods.items() if pod in pods}
    texts = await asyncio.gather(*(_text(namespace, member, pod, KEPT_LINES) for member, pod in there.items()))
    return {member: text for member, (_, text) in zip(there, texts, strict=True)}


async def keep(namespace: Namespace) -> None:
    with contextlib.suppress(KubernetesRefused):  # an unreachable node must not block `down`
        for member, text in (await _all(namespace, await namespace.ours("pods"))).items():
            _kept(namespace, member).parent.mkdir(mode=0o700, exist_ok=True)
            _kept(namespace, member).write_bytes(text)


async def diagnostics(namespace: Namespace) -> dict[str, bytes]:
    """Collect logs, pod statuses and events. Pod specs are omitted because their environment may contain secrets."""
    pods, events = await namespace.ours("pods"), (await namespace.api.list("events")).values()
    told = (
        f"{one.get('lastTimestamp')} {one['involvedObject'].get('name')} {one.get('reason')}: {one.get('message')}"
        for one in events
    )
    return {
        **{f"logs/{member}.log": text for member, text in (await _all(namespace, pods)).items()},
        **{f"kubernetes/{name}.json": json.dumps(pod["status"], indent=1).encode() for name, pod in pods.items()},
        "kubernetes/events.txt": "".join(f"{line}\n" for line in sorted(told)).encode(),
    }


async def follow(namespace: Callable[[], Namespace], members: Iterable[str]) -> AsyncGenerator[tuple[str, str], None]:
    """Yield new log lines from the members, continuing across container restarts and pod replacements."""
    lines: asyncio.Queue[tuple[str, str]] = asyncio.Queue(1000)

    async def read(member: str) -> None:
        followed, is_first = "", True
        while (now := namespace()).plan.pods.get(member):
            name, container = now.plan.pods[member], _container(now, member)
            with contextlib.suppress(KubernetesRefused):  # the container has not been created yet, or is gone
                status = records.status_of(pod, container) if (pod := await now.api.get("pods", name)) else {}
                if "running" in status.get("state", {}):
                    only_new = {"tailLines": 0} if is_first or followed == status["containerID"] else {}
                    followed = status["containerID"]
                    async for line in now.api.lines("pods", name, "log", container=container, follow=True, **only_new):
                        await lines.put((member, line))
            is_first = False
            await asyncio.sleep(AGAIN_S)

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
