"""Poll for a condition, with a deadline. Tests use these two functions instead of a fixed sleep or a loop of their own.

The deadline only guards against a hang, so it is generous: a test must not assert how fast the machine is.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

TIMEOUT_S = 30.0
INTERVAL_S = 0.02

Description = str | Callable[[], str]  # a function is called on failure, so it can describe the last state


def until(
    condition: Callable[[], Any], what: Description = "", timeout_s: float = TIMEOUT_S, interval_s: float = INTERVAL_S
) -> Any:
    """Call `condition` until it returns a true value, and return that value."""
    __tracebackhide__ = True
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise _timed_out(what, timeout_s)
        time.sleep(interval_s)
    return value


async def until_async(
    condition: Callable[[], Any], what: Description = "", timeout_s: float = TIMEOUT_S, interval_s: float = INTERVAL_S
) -> Any:
    """Like `until`, on the event loop's clock, so it also works on virtual time. `condition` may be async."""
    __tracebackhide__ = True
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        if now() > deadline:
            raise _timed_out(what, timeout_s)
        await asyncio.sleep(interval_s)


def _timed_out(what: Description, timeout_s: float) -> AssertionError:
    description = what() if callable(what) else what
    return AssertionError(f"timed out after {timeout_s:g} s waiting for: {description or 'the condition above'}")
