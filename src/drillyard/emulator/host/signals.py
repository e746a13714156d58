"""How emulated members respond to signals, matching the real servers.

PD, as a Go program, ignores the signals that it does not handle, whereas the same signals kill TiKV. SIGUSR1 makes
TiKV write its metrics to its log.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping

from msgspec import Struct


class SignalRules(Struct, frozen=True):
    """A server's signal handling: `ends` maps shutdown signals to exit codes, and `survived` lists ignored signals."""

    ends: Mapping[signal.Signals, int]
    survived: tuple[int, ...] = ()


def _available_signals(*names: str) -> tuple[int, ...]:
    """Return the named signals, skipping any that this platform does not have."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


TIKV_SIGNALS = SignalRules({signal.SIGTERM: 0, signal.SIGINT: 0, signal.SIGHUP: 0})
PD_SIGNALS = SignalRules(
    {signal.SIGTERM: 0, signal.SIGINT: 1, signal.SIGHUP: 1, signal.SIGQUIT: 1},
    _available_signals("SIGUSR2", "SIGALRM", "SIGVTALRM", "SIGPROF", "SIGIO", "SIGPWR", "SIGXCPU", "SIGRTMAX"),
)
