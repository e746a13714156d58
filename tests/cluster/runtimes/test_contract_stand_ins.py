"""Run the runtime contract scenarios with stand-in servers, to test the local runtime without the emulator."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from standins import STAND_INS

from drillyard.model.topology import Topology
from drillyard.runtimes.local.runtime import LocalRuntime
from tests.support.runtime_contract import SCENARIOS, LocalSubject, Subject, run, settled


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_contract(scenario: Callable[[Subject], Coroutine[Any, Any, None]], runtime: LocalRuntime) -> None:
    run(scenario, LocalSubject(runtime, STAND_INS, settled(Topology.of())))
