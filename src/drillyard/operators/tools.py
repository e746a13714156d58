"""Serves a session's toolset to a client, over any transport, and records the calls in the transcript.

Once the trial is over, every call raises TrialOver, including calls that are still waiting.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from drillyard.actions.requests import Outcome
from drillyard.errors import DrillyardError
from drillyard.operators.session import OperatorSession
from drillyard.operators.standard_tools import STANDARD_TOOLS
from drillyard.operators.tool_calls import Arguments
from drillyard.operators.tool_types import ToolResult

T = TypeVar("T")


class TrialOver(DrillyardError):
    """The trial has ended, and the session accepts no more calls."""

    def __init__(self, fix: str = "") -> None:
        super().__init__("the trial is over", fix)


class SessionTools:
    """Handles a client's tool calls for one trial, until `end` is called."""

    def __init__(self, session: OperatorSession) -> None:
        self.session = session
        self._is_over = asyncio.Event()
        self.toolset = session.terms.toolset or STANDARD_TOOLS
        self._handler = self.toolset.create_handler(session)

    def end(self) -> None:
        """Stop accepting calls. The executor still completes any changes that are in progress."""
        self._is_over.set()
        self._handler.end()

    async def call(self, name: str, arguments: Arguments) -> ToolResult:
        """Call the named tool. Raises TrialOver after the trial, and DrillyardError for invalid arguments."""
        self.session.is_contacted.set()
        given = {key: value for key, value in arguments.items() if value is not None}  # strict mode sends null
        return await self._transcribe(name, arguments, lambda: self._handler.call(name.replace("_", "-"), given))

    async def act(self, name: str, arguments: Arguments) -> ToolResult:
        """Run an action and, unlike a tool call, wait for it to finish however long it takes."""

        async def run() -> ToolResult:
            given = {key: value for key, value in arguments.items() if key != "reason"}
            answer = await self.session.call(name, given, str(arguments.get("reason") or ""))
            body = {"outcome": answer.outcome, "answer": answer.value, "why": answer.why}
            body |= {"number": answer.request.number, **({"truncated": answer.truncated} if answer.truncated else {})}
            return ToolResult(body, is_error=answer.outcome is not Outcome.DONE)

        return await self._transcribe(name, arguments, run)

    async def _transcribe(
        self, name: str, arguments: Arguments, work: Callable[[], Awaitable[ToolResult]]
    ) -> ToolResult:
        async def timed_work() -> tuple[ToolResult, float]:
            return await work(), self.session.clock()  # after a resolution, virtual time runs on before we resume

        transcript = self.session.transcript
        try:
            result, at = await self.run_during_trial(timed_work)
        except DrillyardError as error:
            await transcript.add_call(name, arguments, str(error), is_error=True)
            raise
        except asyncio.CancelledError:
            await transcript.add_call(name, arguments, "the client did not wait for the response", is_error=True)
            raise
        response = result.to_json() if result.truncated else result.value
        await transcript.add_call(name, arguments, response, is_error=result.is_error, at=at)
        return result

    async def run_during_trial(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work` and return its result. Raises TrialOver if the trial ends before the work completes."""
        if self._is_over.is_set():
            raise TrialOver
        working: asyncio.Future[T] = asyncio.ensure_future(self.session.serve(work))
        ending = asyncio.ensure_future(self._is_over.wait())
        try:
            await asyncio.wait((working, ending), return_when=asyncio.FIRST_COMPLETED)
            if not working.done() or working.cancelled():
                raise TrialOver
            return working.result()
        finally:
            working.cancel()
            ending.cancel()
