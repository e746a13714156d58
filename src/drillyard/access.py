"""The objects that every flow works with."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from drillyard.judge.report import Listener, Silence
from drillyard.runtimes.choice import Runtimes
from drillyard.system.waiting import Clock


@dataclass(frozen=True, slots=True)
class Scope:
    """The runtimes of one home, a clock, and who wants to hear of progress."""

    runtime: Runtimes
    clock: Clock
    listener: Listener

    @classmethod
    def of(cls, home: Path | None = None, listener: Listener | None = None) -> Scope:
        return cls(Runtimes(home), Clock(), listener or Silence())
