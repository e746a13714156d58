"""Runs the dashboard for one cluster: a session that monitors the cluster, and the HTTP server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.actions.executor import ActionExecutor
from drillyard.api import Cluster
from drillyard.system.asgi_server import serve
from drillyard.system.http_server import LOOPBACK
from drillyard.web.document import render_dashboard
from drillyard.web.server import DashboardBackend, create_app, new_token
from drillyard.web.session import DashboardSession


async def serve_dashboard(
    session: DashboardSession, cluster: Cluster, executor: ActionExecutor, port: int, on_ready: Callable[[str], object]
) -> None:
    """Serve the dashboard until cancelled, or until the session or the server stops.

    `on_ready` is called with the URL once the server is listening. The URL contains the secret access token.
    """

    async def logs(member: str, lines: int) -> list[str]:
        return [line.text for line in await cluster.logs(member, lines)][-lines:]

    token = new_token()
    source = DashboardBackend(
        render_dashboard(cluster.name), executor, session.stream_states, logs, session.forward_to_trial
    )
    serving = serve(create_app(source, token), port, lambda given: on_ready(f"http://{LOOPBACK}:{given}/{token}/"))
    tasks = [asyncio.create_task(session.run()), asyncio.create_task(serving)]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            assert not task.cancelled(), "a dashboard task was cancelled unexpectedly"
            task.result()
    finally:
        session.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
