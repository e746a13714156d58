"""A person as the operator: is paged in the terminal, uses any tool, and answers with `drillyard drill answer` or on
the live page.

The session's address is in a file of the home that only its user can read, as long as the trial lasts. Each trial has a
file of its own.
"""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClient
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.operators.session import OperatorSession
from drillyard.operators.transports.http_api import serving
from drillyard.system.processes import identity

ANSWER_S = 5.0
REQUESTS = ("diagnose", "withdraw", "ask-consent", "done", "hand-over", "nothing-wrong")
_HOW = """The pager's messages appear here. Use any tool, and any command with --name {name}.
`drillyard web --name {name}` shows the ticket and the clock, and takes your answers. Or answer in another terminal:
  `drillyard drill answer --cause CAUSE MEMBER` (`drillyard drill causes` lists the causes), or --withdraw
  `drillyard drill answer --ask-consent ACTION NAME=VALUE`
  `drillyard drill answer --done`, or --hand-over, or --nothing-wrong
"""


def operator(
    home: Path, deployment: str, notify: Callable[[str], None]
) -> Callable[[OperatorSession], Awaitable[None]]:
    """`notify` gets the rules when the trial begins."""

    async def operate(session: OperatorSession) -> None:
        async with serving(session) as address:
            path = _write(home, deployment, address)
            try:
                notify(f"{session.terms.task}\n\n{_HOW.format(name=deployment)}")
                await session.is_claimed.wait()
            finally:
                path.unlink(missing_ok=True)

    return operate


async def answer(home: Path, request: str, body: Mapping[str, object], deployment: str | None = None) -> Any:
    """Sends one of `REQUESTS` to the running trial, and returns its reply. Raises Misuse."""
    address = address_of(home, deployment)
    if not address:
        raise Misuse("no drill with a human operator runs now", "start one: `drillyard drill run … --operator human`")
    url = urlsplit(address)
    client = HttpClient(url.netloc)
    try:
        response = await client.send("POST", f"{url.path}{request}", body, timeout_s=ANSWER_S)
    except CallFailed as failed:
        raise Misuse(f"the trial does not reply: {failed.text}", "see its terminal, and answer again") from failed
    finally:
        client.close()
    if response.status != 200:
        raise Misuse(str(response.json()["error"]), "correct the answer, and give it again")
    return response.json()


def _write(home: Path, deployment: str, address: str) -> Path:
    path = home / f"desk-{deployment}.json"
    path.unlink(missing_ok=True)
    path.touch(mode=0o600)
    session = {"address": address, "pid": os.getpid(), "identity": identity(os.getpid())}
    path.write_text(json.dumps(session), encoding="utf-8")
    return path


def address_of(home: Path, deployment: str | None = None) -> str:
    """Where the session of the trial on this cluster is, or of the only trial; empty if none runs."""
    addresses = {path.stem.removeprefix("desk-"): _address_in(path) for path in sorted(home.glob("desk*.json"))}
    names = [name for name, address in addresses.items() if address and deployment in (None, name)]
    if len(names) > 1:
        raise Misuse(f"drills with a human operator run on {', '.join(names)}", "choose one with --name")
    return addresses[names[0]] if names else ""


def _address_in(path: Path) -> str:
    """The port of a trial that was killed may be another program's by now, so its process is checked."""
    try:
        session = parse_json(read_text(path), "the session")
        return str(session["address"]) if identity(session["pid"]) == session["identity"] else ""
    except (OSError, ValueError, KeyError, TypeError):
        return ""
