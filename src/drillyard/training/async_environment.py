"""The asynchronous twin of `Environment`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Self, TypeVar

from drillyard.drills.catalogue import DrillCopy
from drillyard.drills.grading import Grade
from drillyard.training.environment import Environment
from drillyard.training.episode_tape import EpisodeTape
from drillyard.training.steps import Step, ToolCall

T = TypeVar("T")


class AsyncEnvironment:
    """Like `Environment`, with the same options, but `reset`, `step`, `finish` and `close` are coroutines.

    Calls run in the order in which they were made. One that is cancelled while it runs still takes effect.
    """

    def __init__(self, drill: str | os.PathLike[str] | DrillCopy, **options: Any) -> None:
        self._environment = Environment(drill, **options)
        # A thread of its own, because the event loop's small pool would limit how many episodes run at a time.
        self._thread: ThreadPoolExecutor | None = None

    async def reset(self, seed: int | None = None, *, calls: Iterable[Any] = ()) -> str:
        """Start an episode, and return the task to give to the agent."""
        return await self._submit(partial(self._environment.reset, seed, calls=calls))

    async def step(self, name: str, arguments: Mapping[str, Any] | str | None = None) -> Step:
        """Call a tool."""
        return await self._submit(partial(self._environment.step, name, arguments))

    async def finish(self) -> Step:
        """End the episode because the agent has stopped, and return the reward."""
        return await self._submit(self._environment.finish)

    async def close(self) -> None:
        """Abandon the episode if it is still running."""
        self._environment.interrupt()
        closing = self._submit(self._environment.close)
        thread, self._thread = self._thread, None
        assert thread is not None
        thread.shutdown(wait=False)
        await asyncio.shield(closing)

    @property
    def tools(self) -> list[dict[str, Any]]:
        """The tools to offer the agent."""
        return self._environment.tools

    @property
    def seed(self) -> int | None:
        """The episode's seed, or None before the first `reset`."""
        return self._environment.seed

    @property
    def calls(self) -> list[ToolCall]:
        """The episode's calls so far."""
        return self._environment.calls

    @property
    def grade(self) -> Grade | None:
        """The episode's grade, or None until it is over."""
        return self._environment.grade

    @property
    def tape(self) -> EpisodeTape | None:
        """The episode's tape, or None until it is over."""
        return self._environment.tape

    def _submit(self, work: Callable[[], T]) -> asyncio.Future[T]:
        self._thread = self._thread or ThreadPoolExecutor(1, "drillyard-environment")
        return asyncio.wrap_future(self._thread.submit(work))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
