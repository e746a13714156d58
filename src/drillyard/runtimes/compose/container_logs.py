"""Containers' logs, and with them what else the daemon knows of a project, for an evidence bundle."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping

from drillyard.runtimes import logs
from drillyard.runtimes.compose import exits as compose_exits
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.docker import Container, Docker, DockerRefused
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.system.waiting import Clock, Deadline, until

BUNDLE_LINES = 5000  # of each member
RUN_LOG_S, RUN_LOG_LATE_S = 120.0, 0.05  # how far back the last words of a run go; how late the daemon stamps them
FOLLOW_S, FOLLOW_POLL_S = 3600.0, 0.3
Look = Callable[[], Awaitable[Container | None]]
Line = tuple[str, str]  # the member, and what it wrote


async def tail(docker: Docker, container: str, lines: int, ended_at: float | None = None) -> bytes:
    """The end of a container's log, or of what it had written when a run ended. Its two streams come as they were
    written."""
    which = ["--tail", str(lines)]
    if ended_at is not None:  # a tail is counted from the end of the whole log
        which = ["--since", f"{ended_at - RUN_LOG_S:.3f}", "--until", f"{ended_at + RUN_LOG_LATE_S:.3f}"]
    return "\n".join(await docker.lines("logs", *which, container)).encode()


async def follow(docker: Docker, members: Mapping[str, Look]) -> AsyncGenerator[Line, None]:
    """Every line that the members write from now on, through their restarts."""
    lines: asyncio.Queue[Line | BaseException] = asyncio.Queue(1000)
    tasks = [asyncio.create_task(_follow_one(docker, member, look, lines)) for member, look in members.items()]
    try:
        while True:
            line = await lines.get()
            if isinstance(line, BaseException):
                raise line
            yield line
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _follow_one(docker: Docker, member: str, look: Look, lines: asyncio.Queue[Line | BaseException]) -> None:
    async def running() -> Container | None:
        found = await look()
        return found if found is not None and found.is_running else None

    try:
        since = await docker.time()
        while True:
            container = await until(running, Deadline.after(Clock(), FOLLOW_S), poll_s=FOLLOW_POLL_S)
            if container is None:
                continue
            stream = docker.stream("logs", "--follow", "--since", since, container.name)
            async with contextlib.aclosing(stream):
                async for line in stream:
                    await lines.put((member, line))
            since = await docker.time()
    except DockerRefused as refused:
        await lines.put(refused)


async def diagnostics(
    docker: Docker, plan: ComposePlan, look: Callable[[], Awaitable[tuple[Container, ...]]]
) -> dict[str, bytes]:
    """Logs, the daemon's records, recent events, the project's files. What cannot be had is told in its place."""
    files = (compose_plans.FILE, compose_plans.COMPOSE_FILE, ".env", compose_exits.JOURNAL)
    kept = {f"deployment/{file}": logs.tail(plan.directory / file) for file in files}
    try:
        containers = await look()
        records = {one["Id"]: one for one in await docker.inspect("container", *(c.id for c in containers))}
        kept["docker/version.json"] = (await docker.run("version", "--format", "{{json .}}")).encode()
        kept["docker/events.txt"] = await _events_text(docker, plan.project, containers)
    except DockerRefused as refused:
        return {**kept, "docker/refused.txt": f"{refused}\n{refused.output}\n".encode()}
    by_service = plan.members_by_service
    texts = await asyncio.gather(*(tail(docker, c.name, BUNDLE_LINES) for c in containers), return_exceptions=True)
    for container, text in zip(containers, texts, strict=True):
        member = by_service.get(container.service, container.service)
        content = text if isinstance(text, bytes) else f"not to be had: {text}\n".encode()
        is_whole = content.count(b"\n") + 1 < BUNDLE_LINES
        told = b"" if is_whole else b"[drillyard: the last %d lines; the daemon may have more]\n" % BUNDLE_LINES
        kept[f"logs/{member}.log"] = told + logs.shorten(content, 0, logs.TAIL_BYTES)
        record = records.get(container.id, {"not to be had": "the container vanished meanwhile"})
        kept[f"docker/{member}.json"] = json.dumps(record, indent=1).encode()
    return {name: content for name, content in kept.items() if content}


async def _events_text(docker: Docker, project: str, containers: tuple[Container, ...]) -> bytes:
    """The health checks of a few clusters fill the daemon's list of events within seconds. An exit that is no longer in
    it is taken from the container."""
    events = await docker.past_events(project, "1h")
    lines = []
    for event in events:
        more = f" code {event.exit_code}" if event.exit_code is not None else f" {event.signal}".rstrip()
        lines.append((event.at, f"{event.service} {event.action}{more}"))
    ended = {event.service for event in events if event.action == "die"}
    lines += [
        (one.finished_at, f"{one.service} die code {'unknown' if one.is_running else one.exit_code}")
        for one in containers
        if one.finished_at is not None and one.service not in ended
    ]
    return "".join(f"{at:.3f} {text}\n" for at, text in sorted(lines, key=lambda line: line[0])).encode()
