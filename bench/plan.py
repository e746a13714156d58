"""The definition of a benchmark and its time limit.

On a slow machine, a benchmark runs fewer rounds instead of taking longer. The results table shows the sample count.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from bench.figures import Results


class BenchFailed(Exception):
    """A benchmark could not complete its measurement."""


@dataclass(frozen=True, slots=True)
class Bench:
    """A named benchmark. `measure` runs one round, and starts and removes any clusters that it needs."""

    name: str
    what: str
    measure: Callable[[Results], None]
    rounds: int = 5
    is_usual: bool = True  # whether the benchmark runs by default
    limit_s: float = 300.0  # no new round starts after this many seconds


def limited_rounds(most: int, limit_s: float) -> Iterator[int]:
    """Yield round numbers from 1 to `most`, stopping early after `limit_s` seconds. The first round always runs."""
    began = time.monotonic()
    for number in range(1, most + 1):
        yield number
        if time.monotonic() - began > limit_s:
            return
