"""Read container logs, and collect Docker diagnostics for an evidence bundle."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping

from drillyard.runtimes import logs
from drillyard.runtimes.compose import exits as compose_exits
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.docker import Container, Docker, DockerCommandFailed
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.system.waiting import Clock, Deadline, poll_until

BUNDLE_LINES = 5000  # per member
# Seconds of log to read before and after a container exits. Docker timestamps the last lines slightly late.
RUN_LOG_S, RUN_LOG_LATE_S = 120.0, 0.05
FOLLOW_S, FOLLOW_POLL_S = 3600.0, 0.3
ContainerLookup = Callable[[], Awaitable[Container | None]]
Line = tuple[str, str]  # member name, log line


async def tail(docker: Docker, container: str, lines: int, ended_at: float | None = None) -> bytes:
    """Return the last lines of a container's log, with stdout and stderr interleaved.

    To get the lines leading up to an earlier exit instead, pass the time of the exit as `ended_at`.
    """
    which = ["--tail", str(lines)]
    if ended_at is not None:  # --tail counts from the end of the whole log, so use a time window
        which = ["--since", f"{ended_at - RUN_LOG_S:.3f}", "--until", f"{ended_at + RUN_LOG_LATE_S:.3f}"]
    return "\n".join(await docker.run_for_lines("logs", *which, container)).encode()


async def follow(docker: Docker, members: Mapping[str, ContainerLookup]) -> AsyncGenerator[Line, None]:
    """Yield new log lines from the members, continuing across restarts."""
    lines: asyncio.Queue[Line | BaseException] = asyncio.Queue(1000)
    tasks = [asyncio.create_task(_follow_member(docker, member, look, lines)) for member, look in members.items()]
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


async def _follow_member(
    docker: Docker, member: str, look: ContainerLookup, lines: asyncio.Queue[Line | BaseException]
) -> None:
    async def running() -> Container | None:
        found = await look()
        return found if found is not None and found.is_running else None

    try:
        since = await docker.daemon_time()
        while True:
            container = await poll_until(running, Deadline.after(Clock(), FOLLOW_S), poll_s=FOLLOW_POLL_S)
            if container is None:
                continue
            stream = docker.stream("logs", "--follow", "--since", since, container.name)
            async with contextlib.aclosing(stream):
                async for line in stream:
                    await lines.put((member, line))
            since = await docker.daemon_time()
    except DockerCommandFailed as refused:
        await lines.put(refused)


async def diagnostics(
    docker: Docker, plan: ComposePlan, look: Callable[[], Awaitable[tuple[Container, ...]]]
) -> dict[str, bytes]:
    """Collect logs, `docker inspect` output, recent events and the project's files.

    An item that cannot be fetched is replaced by the error message.
    """
    files = (compose_plans.FILE, compose_plans.COMPOSE_FILE, ".env", compose_exits.JOURNAL)
    kept = {f"deployment/{file}": logs.tail(plan.directory / file) for file in files}
    try:
        containers = await look()
        records = {one["Id"]: one for one in await docker.inspect("container", *(c.id for c in containers))}
        kept["docker/version.json"] = (await docker.run("version", "--format", "{{json .}}")).encode()
        kept["docker/events.txt"] = await _events_text(docker, plan.project, containers)
    except DockerCommandFailed as refused:
        return {**kept, "docker/refused.txt": f"{refused}\n{refused.output}\n".encode()}
    by_service = plan.members_by_service
    texts = await asyncio.gather(*(tail(docker, c.name, BUNDLE_LINES) for c in containers), return_exceptions=True)
    for container, text in zip(containers, texts, strict=True):
        member = by_service.get(container.service, container.service)
        content = text if isinstance(text, bytes) else f"unavailable: {text}\n".encode()
        is_whole = content.count(b"\n") + 1 < BUNDLE_LINES
        notice = b"" if is_whole else b"[drillyard: showing the last %d lines; Docker may have more]\n" % BUNDLE_LINES
        kept[f"logs/{member}.log"] = notice + logs.truncate_middle(content, 0, logs.TAIL_BYTES)
        record = records.get(
            container.id, {"unavailable": "the container was removed while evidence was being collected"}
        )
        kept[f"docker/{member}.json"] = json.dumps(record, indent=1).encode()
    return {name: content for name, content in kept.items() if content}


async def _events_text(docker: Docker, project: str, containers: tuple[Container, ...]) -> bytes:
    """Format the project's recent Docker events, one per line.

    Health checks from a few clusters can overflow Docker's event buffer within seconds, so missing exit events are
    reconstructed from the container state.
    """
    events = await docker.past_events(project, "1h")
    lines = []
    for event in events:
        more = f" code {event.exit_code}" if event.exit_code is not None else f" {event.signal}".rstrip()
        lines.append((event.at, f"{event.service} {event.action}{more}"))
    ended = {event.service for event in events if event.action == "die"}
    lines += [
        (
            container.finished_at,
            f"{container.service} die code {'unknown' if container.is_running else container.exit_code}",
        )
        for container in containers
        if container.finished_at is not None and container.service not in ended
    ]
    return "".join(f"{at:.3f} {text}\n" for at, text in sorted(lines, key=lambda line: line[0])).encode()
