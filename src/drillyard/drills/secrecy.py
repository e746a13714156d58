"""Which clusters are used for a trial now. Their faults are what the operator has to find, so neither the live page nor
`drillyard fault list` shows them meanwhile.

Rules: a lock, not a file, says that the trial goes on, so one that was killed hides nothing. The file lies with the
cluster and is removed with it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from drillyard.faults.ledger import FaultEntry, Ledger
from drillyard.runtimes.home import Home
from drillyard.system.locks import holding, is_held

FILE = "trial.lock"


@contextmanager
def hiding_faults(home: Home, name: str) -> Iterator[None]:
    """Of a cluster that exists, for the block."""
    with holding(home.directory(name) / FILE):
        yield


def shown_faults(home: Home, ledger: Ledger, name: str, since: float) -> tuple[FaultEntry, ...]:
    """Those that were not undone before `since`; none while a trial goes on."""
    return () if hides_faults(home, name) else ledger.faults_since(name, since)


def hides_faults(home: Home, name: str) -> bool:
    return is_held(home.directory(name) / FILE)
