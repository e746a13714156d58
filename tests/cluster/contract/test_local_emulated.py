"""Run the runtime contract scenarios on the local runtime with emulated members."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from drillyard.model.topology import Topology
from drillyard.runtimes.local.plans import Executables
from drillyard.runtimes.local.runtime import LocalRuntime
from tests.support.runtime_contract import SCENARIOS, LocalSubject, Subject, run, settled


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_contract(scenario: Callable[[Subject], Coroutine[Any, Any, None]], tmp_path: Path) -> None:
    run(scenario, LocalSubject(LocalRuntime(tmp_path / "home"), Executables(), settled(Topology.of())))
