"""The `human` operator: a person who receives alerts in the terminal and may use any tool.

The person submits answers with `drillyard drill answer` or on the dashboard. While a trial runs, its session URL is
stored in a per-trial file in the Drillyard home directory, readable only by the current user.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClient
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.model.tape import OPENED
from drillyard.operators.session import OperatorSession
from drillyard.operators.transports.http_api import serve_session
from drillyard.system.processes import identity

REQUEST_TIMEOUT_S = 5.0
REQUESTS = ("diagnose", "withdraw", "ask-consent", "done", "hand-over", "nothing-wrong")
_INTRODUCTION = "These rules also apply to agents, and mention their tools. Your commands are listed at the end."


class _RunningSession(NamedTuple):
    address: str
    causes: dict[str, str]


def make_operator(
    home: Path, deployment: str, notify: Callable[[str], None]
) -> Callable[[OperatorSession], Awaitable[None]]:
    """Return the operator function for a person. When the trial starts, `notify` is called with their instructions."""

    async def operate(session: OperatorSession) -> None:
        async with serve_session(session) as address:
            path = _write_session_file(home, deployment, address, session.causes)
            announcing = asyncio.create_task(_announce_requests(session, notify))
            try:
                template = session.terms.person_instructions
                instructions = template.format(name=deployment, causes=", ".join(session.causes))
                notify(f"{_INTRODUCTION}\n\n{session.terms.task}\n\n{instructions}")
                await session.is_claimed.wait()
            finally:
                announcing.cancel()
                path.unlink(missing_ok=True)

    return operate


async def _announce_requests(session: OperatorSession, notify: Callable[[str], None]) -> None:
    seen = 0
    while True:
        for alert in await session.pages_after(seen):
            seen = alert.number
            if alert.request is not None and alert.event == OPENED:
                notify(f"Requested change: {json.dumps(alert.request, ensure_ascii=False)}")


async def submit_answer(home: Path, request: str, body: Mapping[str, object], deployment: str | None = None) -> Any:
    """Send one of `REQUESTS` to the running trial and return the response. Raises Misuse if the request fails."""
    address = find_session_url(home, deployment)
    if not address:
        raise Misuse(
            "no drill with a human operator is running", "start one with `drillyard drill run DRILL --operator human`"
        )
    url = urlsplit(address)
    client = HttpClient(url.netloc)
    try:
        response = await client.send("POST", f"{url.path}{request}", body, timeout_s=REQUEST_TIMEOUT_S)
    except CallFailed as failed:
        raise Misuse(
            f"the trial is not responding: {failed.text}", "check the terminal that runs the drill, then try again"
        ) from failed
    finally:
        client.close()
    if response.status != 200:
        raise Misuse(str(response.json()["error"]), "correct your answer and submit it again")
    return response.json()


def _write_session_file(home: Path, deployment: str, address: str, causes: Mapping[str, str]) -> Path:
    path = home / f"desk-{deployment}.json"
    path.unlink(missing_ok=True)
    path.touch(mode=0o600)
    session = {"address": address, "pid": os.getpid(), "identity": identity(os.getpid()), "causes": dict(causes)}
    path.write_text(json.dumps(session), encoding="utf-8")
    return path


def find_session_url(home: Path, deployment: str | None = None) -> str:
    """Return the session URL of the trial on the given cluster, or "" if no trial is running.

    The cluster name may be omitted if only one trial is running.
    """
    sessions = _running_sessions(home, deployment)
    if len(names := list(sessions)) > 1:
        raise Misuse(
            f"drills with a human operator are running on several clusters: {', '.join(names)}",
            "choose one with --name",
        )
    return sessions[names[0]].address if names else ""


def find_drill_causes(home: Path, deployment: str | None = None) -> dict[str, str]:
    """Return the causes that the running trials accept, optionally for one cluster only."""
    sessions = _running_sessions(home, deployment).values()
    return {name: about for session in sessions for name, about in session.causes.items()}


def _running_sessions(home: Path, deployment: str | None) -> dict[str, _RunningSession]:
    found = {path.stem.removeprefix("desk-"): _read_session_file(path) for path in sorted(home.glob("desk*.json"))}
    return {name: session for name, session in found.items() if session and deployment in (None, name)}


def _read_session_file(path: Path) -> _RunningSession | None:
    """Read a session file. Return None if the file is unreadable or the trial's process has exited.

    The process is checked because another program may have reused the port of a killed trial.
    """
    try:
        session = parse_json(read_text(path), "the session")
        found = _RunningSession(str(session["address"]), dict(session.get("causes", {})))
        return found if identity(session["pid"]) == session["identity"] else None
    except (OSError, ValueError, KeyError, TypeError):
        return None
