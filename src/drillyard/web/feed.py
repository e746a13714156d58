"""Holds the dashboard's current state, and passes each update on to the connected browsers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from drillyard.web.state import State


class StateFeed:
    def __init__(self) -> None:
        self.state: State = {}
        self._updated = asyncio.Event()
        self._is_closed = False

    def publish(self, sections: State) -> None:
        """Replace the given sections of the state."""
        self.state = self.state | sections
        self._updated.set()
        self._updated = asyncio.Event()

    def close(self) -> None:
        """End every stream once it has yielded the final state."""
        self._is_closed = True
        self.publish({})

    async def stream(self) -> AsyncIterator[State]:
        """Yield the current state and then each update. A slow consumer skips intermediate states."""
        while True:
            updated, is_last = self._updated, self._is_closed
            yield self.state
            if is_last:
                return
            await updated.wait()
