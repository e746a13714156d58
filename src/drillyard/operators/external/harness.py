"""Support for operators run by an external agent harness. Drillyard only provides the session URL."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.operators.registry import PROGRAM_START_S, Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.transports import http_api

SEPARATION = "typed tools only; the harness controls any other access"


def make_harness_operator(name: str, on_address: Callable[[str], None], has_left: asyncio.Event) -> Operator:
    """Return an operator that serves its session over HTTP and passes the URL to `on_address`.

    Set the event `has_left` when the agent has finished. The trial then continues as if an operator program had
    exited.
    """

    async def operate(session: OperatorSession) -> None:
        async with http_api.serve_session(session) as address:
            session.is_contacted.set()
            on_address(address)
            await has_left.wait()

    return Operator(name, operate, SEPARATION, connects_within_s=PROGRAM_START_S, is_client=True)
