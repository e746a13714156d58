"""Pause virtual time while an external operator, such as a program or an MCP client, is thinking.

The clock advances only during the operator's calls, which run one at a time. Thinking time therefore does not affect
the result. Once the operator submits its resolution, exits or stays idle for too long, the clock runs to the end of
the trial. The operator's own code and sockets stay on the real event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from drillyard.model.tape import CrashEvent, TapeEvent
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import TrialOver
from drillyard.operators.transcript import USAGE_TIMEOUT_S
from drillyard.runtimes.contract import VirtualTime
from drillyard.system.waiting import run_shielded

CALL_S = 0.5  # virtual time charged for each call, unless the trial has a delay of its own
EXIT_GRACE_S = 10.0  # wall-clock grace period for a program to exit after its trial

Work = Callable[[], Awaitable[Any]]


class TurnScheduler:
    """Makes an external client and the simulation take turns, so that only one of them runs at a time.

    Create the scheduler on the real event loop. `silence_s` is the client's idle timeout, in wall-clock seconds.
    """

    def __init__(self, time: VirtualTime, operator: Operator, silence_s: float) -> None:
        self._time = time
        self._operator = operator
        self._idle_timeout_s = silence_s
        self._real_loop = asyncio.get_running_loop()
        self._call_lock = asyncio.Lock()
        self._is_over = asyncio.Event()  # set once the client may make no more calls
        self._task: asyncio.Task[None] | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._call_s = CALL_S
        self._session: OperatorSession

    async def operate(self, session: OperatorSession) -> None:
        """Act as the trial's operator on the virtual loop, while the client runs on the real loop."""
        record, crashes = session.on_record, list[TapeEvent]()

        def on_record(event: TapeEvent) -> None:
            (crashes.append if isinstance(event, CrashEvent) else record)(event)  # defer crashes, for determinism

        self._session, session.serve, session.on_record = session, self._serve_call, on_record
        self._call_s, session.call_delay_s = session.call_delay_s or CALL_S, 0.0
        self._task = task = self._real_loop.create_task(self._run_client())
        self._pause_until_next_call(self._operator.connects_within_s or self._idle_timeout_s)
        try:
            await self._is_over.wait()
        finally:
            self._release_clock()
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
                is_busy = self._session.transcript.is_usage_pending
                await asyncio.wait([self._task], timeout=USAGE_TIMEOUT_S if is_busy else EXIT_GRACE_S)
        finally:
            self._task.cancel()
            await run_shielded(asyncio.gather(self._task, return_exceptions=True))

    async def _run_client(self) -> None:
        try:
            await self._operator.operate(self._session)
        finally:
            async with self._call_lock:  # wait for any call that is still in flight
                self._release_clock()

    async def _serve_call(self, work: Work) -> Any:
        return await asyncio.shield(self._run_turn(work))  # finish the call even if the client disconnects

    async def _run_turn(self, work: Work) -> Any:
        async with self._call_lock:
            if self._is_over.is_set():
                raise TrialOver
            self._cancel_idle_timer()
            result = self._time.start(self._run_on_virtual_time(work))
            self._time.start_clock()
            await asyncio.wait([result])
        if result.cancelled():
            raise TrialOver
        return result.result()

    async def _run_on_virtual_time(self, work: Work) -> Any:
        try:
            await asyncio.sleep(self._call_s)
            if self._is_over.is_set():
                raise TrialOver
            return await work()
        finally:
            if self._session.is_claimed.is_set():
                self._release_clock()
            elif not self._is_over.is_set():
                self._pause_until_next_call(self._idle_timeout_s)

    def _pause_until_next_call(self, within_s: float) -> None:
        self._time.stop_clock()
        self._idle_timer = self._real_loop.call_later(min(within_s, 1e9), self._on_idle_timeout, within_s)

    def _on_idle_timeout(self, waited_s: float) -> None:
        if self._session.is_contacted.is_set() and waited_s < self._idle_timeout_s:  # connected, but still thinking
            self._pause_until_next_call(self._idle_timeout_s)
        else:
            self._release_clock()

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()

    def _release_clock(self) -> None:
        self._cancel_idle_timer()
        if not self._is_over.is_set():
            self._is_over.set()
            self._session.is_dismissed = True
            self._time.start_clock()
