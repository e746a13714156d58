"""Runs the dashboard for one cluster: a session that monitors the cluster, and the HTTP server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from drillyard.actions.executor import ActionExecutor
from drillyard.drills import runbook
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.run import GradedTrial, grade_tape, latest_tape_link
from drillyard.errors import DrillyardError
from drillyard.operations import status
from drillyard.system.asgi_server import serve
from drillyard.system.http_server import LOOPBACK
from drillyard.web.document import render_dashboard
from drillyard.web.feed import StateFeed
from drillyard.web.server import ClusterControls, DashboardBackend, create_app, new_token
from drillyard.web.session import DashboardSession
from drillyard.web.state import State
from drillyard.web.views import ViewReader

GRADE_TIMEOUT_S = 60.0  # how long a trial may take to remove its cluster and store its tape


async def serve_dashboard(
    session: DashboardSession, executor: ActionExecutor, port: int, on_ready: Callable[[str], object]
) -> None:
    """Serve the dashboard until cancelled, or until a trial on the cluster has ended and its report has been sent."""

    async def monitor() -> None:
        link = latest_tape_link(executor.cluster.home, executor.cluster.name)
        earlier = link.resolve()
        await session.run()
        session.feed.publish({"result": {}})
        if session.had_human_operator:
            with suppress(TimeoutError, DrillyardError):
                async with asyncio.timeout(GRADE_TIMEOUT_S):
                    while not link.exists() or link.resolve() == earlier:  # noqa: ASYNC110  # another process creates it
                        await asyncio.sleep(0.2)
                session.feed.publish({"result": describe_result(grade_tape(link.resolve()))})

    backend = DashboardBackend(render_dashboard(executor.cluster.name), session.feed.stream)
    backend.controls = controls_for(session, executor)
    await serve_during(monitor(), backend, session.feed, port, on_ready)


def controls_for(session: DashboardSession, executor: ActionExecutor) -> ClusterControls:
    async def logs(member: str, lines: int) -> list[str]:
        return [line.text for line in await status.logs(executor.cluster, member, lines)][-lines:]

    return ClusterControls(
        executor, logs, session.forward_to_trial, ViewReader(session.cluster, executor, lambda: session.is_large).read
    )


def describe_result(trial: GradedTrial) -> State:
    report = render_report([trial.events], find_runbook_page=runbook.find_page)
    return {"result": trial.grade.result, "tape": str(trial.tape), "report": report}


async def serve_during(
    work: Coroutine[Any, Any, None],
    backend: DashboardBackend,
    feed: StateFeed,
    port: int,
    on_ready: Callable[[str], object],
) -> None:
    """Run the HTTP server until `work` ends. `on_ready` receives the URL, which contains the secret access token."""
    token = new_token()
    serving = serve(create_app(backend, token), port, lambda given: on_ready(f"http://{LOOPBACK}:{given}/{token}/"))
    tasks = [asyncio.create_task(serving), asyncio.create_task(work)]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            assert not task.cancelled(), "a dashboard task was cancelled unexpectedly"
            task.result()
    finally:
        feed.close()
        backend.is_closing.set()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
