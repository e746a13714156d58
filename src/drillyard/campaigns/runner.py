"""Runs many trials, a limited number at a time, and retries void (invalid) ones.

`campaign run`, `drill run` and `drill check` all use this runner. Each supplies a function that runs one attempt,
either in this process or on a pool.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, TypeVar

from drillyard.campaigns.records import MAX_ATTEMPTS
from drillyard.drills.grading import Grade, GradeResult

Key = TypeVar("Key")
Result = TypeVar("Result")


def needs_retry(grade: Grade, attempts: int, *, is_deterministic: bool) -> bool:
    """True if the trial is void, has attempts left, and could have a different result next time."""
    return grade.result is GradeResult.VOID and attempts < MAX_ATTEMPTS and not is_deterministic


async def run_trials(
    trials: Iterable[Key],
    attempt: Callable[[Key], Coroutine[Any, Any, Result]],
    record: Callable[[Key, Result], bool],
    jobs: int,
) -> None:
    """Start the trials in order, at most `jobs` at a time.

    `record` receives each attempt's result, and returns True if the trial is finished. Otherwise the trial goes to the
    back of the queue. On an error or cancellation, the running attempts are cancelled and awaited.
    """
    waiting, done = deque(trials), asyncio.Queue[asyncio.Task[Result]]()
    running: dict[asyncio.Task[Result], Key] = {}
    try:
        while waiting or running:
            while waiting and len(running) < jobs:
                key = waiting.popleft()
                running[task := asyncio.create_task(attempt(key))] = key
                task.add_done_callback(done.put_nowait)
            task = await done.get()
            key = running.pop(task)
            if not record(key, task.result()):
                waiting.append(key)
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
