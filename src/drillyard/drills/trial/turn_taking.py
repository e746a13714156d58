"""Pause virtual time while an external operator, such as a program or an MCP client, is thinking.

The clock advances only during the client's calls, which run one at a time, so thinking time does not affect the
result. Once the client submits its resolution, exits or stays idle for too long, the clock runs to the end of the
trial. The operator's own code and sockets stay on the real event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from drillyard.model.tape import CrashEvent, TapeEvent
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.task import CALL_S
from drillyard.operators.tools import TrialOver
from drillyard.runtimes.contract import VirtualTime
from drillyard.system.waiting import to_its_end

LAST_WORDS_S = 10.0  # wall-clock grace period for a program to exit after its trial

Work = Callable[[], Awaitable[Any]]


class Turns:
    """Alternates between the client and the virtual clock.

    Create it on the real event loop. `silence_s` is the idle timeout in wall-clock seconds.
    """

    def __init__(self, time: VirtualTime, operator: Operator, silence_s: float) -> None:
        self._time = time
        self._operator = operator
        self._silence_s = silence_s
        self._real = asyncio.get_running_loop()
        self._one_call = asyncio.Lock()
        self._is_over = asyncio.Event()  # set once the client may make no more calls
        self._task: asyncio.Task[None] | None = None
        self._silence: asyncio.TimerHandle | None = None
        self._session: OperatorSession

    async def operate(self, session: OperatorSession) -> None:
        """Act as the trial's operator on the virtual loop, while the client runs on the real loop."""
        record, crashes = session.on_record, list[TapeEvent]()

        def on_record(event: TapeEvent) -> None:
            (crashes.append if isinstance(event, CrashEvent) else record)(event)  # defer crashes, for determinism

        self._session, session.serve, session.on_record = session, self._serve, on_record
        self._task = task = self._real.create_task(self._attend())
        self._wait_for_a_call(self._operator.connects_within_s or self._silence_s)
        try:
            await self._is_over.wait()
        finally:
            self._end()
        if not session.is_claimed.is_set() and task.done() and not task.cancelled():
            for crash in crashes:
                record(crash)
            task.result()

    async def close(self, *, is_patient: bool) -> None:
        """Stop the client. Call this on the real event loop after the trial."""
        if self._task is None:
            return
        try:
            if is_patient and not self._operator.is_told:
                await asyncio.wait([self._task], timeout=LAST_WORDS_S)
        finally:
            self._task.cancel()
            await to_its_end(asyncio.gather(self._task, return_exceptions=True))

    async def _attend(self) -> None:
        try:
            await self._operator.operate(self._session)
        finally:
            async with self._one_call:  # wait for any call that is still in flight
                self._end()

    async def _serve(self, work: Work) -> Any:
        return await asyncio.shield(self._in_its_turn(work))  # finish the call even if the client disconnects

    async def _in_its_turn(self, work: Work) -> Any:
        async with self._one_call:
            if self._is_over.is_set():
                raise TrialOver
            self._end_silence()
            result = self._time.start(self._call(work))
            self._time.start_clock()
            await asyncio.wait([result])
        if result.cancelled():
            raise TrialOver
        return result.result()

    async def _call(self, work: Work) -> Any:
        try:
            await asyncio.sleep(CALL_S)
            if self._is_over.is_set():
                raise TrialOver
            return await work()
        finally:
            if self._session.is_claimed.is_set():
                self._end()
            elif not self._is_over.is_set():
                self._wait_for_a_call(self._silence_s)

    def _wait_for_a_call(self, within_s: float) -> None:
        self._time.stop_clock()
        self._silence = self._real.call_later(min(within_s, 1e6), self._on_silence, within_s)

    def _on_silence(self, waited_s: float) -> None:
        if self._session.is_contacted.is_set() and waited_s < self._silence_s:  # connected, but still thinking
            self._wait_for_a_call(self._silence_s)
        else:
            self._end()

    def _end_silence(self) -> None:
        if self._silence is not None:
            self._silence.cancel()

    def _end(self) -> None:
        self._end_silence()
        if not self._is_over.is_set():
            self._is_over.set()
            self._time.start_clock()
