"""An operator that something else runs, such as a harness for agents: it only gets the address of its session."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.operators.registry import PROGRAM_START_S, Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.transports import http_api

SEPARATION = "typed tools only; the harness decides what else the operator can use"


def served_operator(name: str, on_address: Callable[[str], None], has_left: asyncio.Event) -> Operator:
    """Set `has_left` when the operator has finished: that is as the exit of a program."""

    async def operate(session: OperatorSession) -> None:
        async with http_api.serving(session) as address:
            session.is_contacted.set()
            on_address(address)
            await has_left.wait()

    return Operator(name, operate, SEPARATION, connects_within_s=PROGRAM_START_S, is_client=True)
