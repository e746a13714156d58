"""Interrupt `drillyard act` with a signal while it is changing a running cluster."""

from __future__ import annotations

import signal

from tests.support.shell import Shell
from tests.support.shell import drillyard as drillyard
from tests.support.waiting import until


def test_an_interrupted_act_finishes_and_says_so(drillyard: Shell) -> None:
    assert drillyard("up").code == 0

    def pids() -> set[int]:
        return {one["pid"] for one in drillyard("status", "--json").document["deployment"]["members"]}

    before = pids()
    acting = drillyard.begin("act", "rolling-restart")
    until(lambda: pids() != before, "the first restart")
    acting.send_signal(signal.SIGINT)
    _, said = acting.communicate(timeout=100)
    assert "rolling-restart has already started; waiting for it to finish\ndone: rolling-restart" in said
    assert (acting.returncode, pids() & before) == (130, set())
