"""Simulate whole clusters with several hundred seeds.

To run more, set for example `DRILLYARD_SEEDS=20000 DRILLYARD_FIRST_SEED=5000` and run pytest on this file with `-n
auto --timeout=0`.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from cluster_histories import run

from drillyard.emulator.simulation.clients import SimulatedClient
from drillyard.emulator.simulation.clusters import SimulationScale, simulate
from drillyard.emulator.simulation.faults import FaultInjector
from drillyard.emulator.simulation.world import FaultRates

FIRST = int(os.environ.get("DRILLYARD_FIRST_SEED", "0"))
SEEDS = int(os.environ.get("DRILLYARD_SEEDS", "400"))
CHUNKS = 40  # many small chunks keep each test short on a busy machine


@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_random_faults(chunk: int) -> None:
    for seed in range(FIRST + chunk, FIRST + SEEDS, CHUNKS):
        run(seed)


def test_the_fault_phase_has_faults() -> None:
    """Guard against a simulation that passes only because nothing happens in it."""
    outcomes = [simulate(seed) for seed in range(30)]
    assert sum(outcome.elections for outcome in outcomes) > 60
    assert sum(outcome.moves for outcome in outcomes) > 60
    assert sum(outcome.crashes for outcome in outcomes) > 40
    assert sum(outcome.steps for outcome in outcomes) > 40
    assert sum(outcome.splits for outcome in outcomes) > 4
    assert sum(outcome.merges for outcome in outcomes) > 0
    calls = [call for outcome in outcomes for call in outcome.history]
    kinds = {(call.kind, call.outcome) for call in calls}
    assert kinds >= {(kind, "ok") for kind in ("get", "put", "delete", "swap")}
    assert kinds >= {(kind, "unknown") for kind in ("put", "delete", "swap")}


def test_faults_hit_sleeping_regions(monkeypatch: pytest.MonkeyPatch) -> None:
    asleep = 0
    strike = FaultInjector._inject

    def count(faults: FaultInjector) -> None:
        nonlocal asleep
        stores = [member.store for member in faults._shared.stores if member.store is not None]
        asleep += any(replica.rest.is_asleep for store in stores for replica in store.replicas.values())
        strike(faults)

    monkeypatch.setattr(FaultInjector, "_inject", count)
    quiet = SimulationScale(
        clients=0, fault_phase_s=20, fault_rates=FaultRates(delay_us=1_000, fault_every_ms=3_000), steps=("transfer",)
    )
    for seed in range(20):
        run(seed, quiet)
    assert asleep > 10, asleep


def test_simulation_is_deterministic() -> None:
    """The trace must also be the same in processes with a different PYTHONHASHSEED."""
    program = (
        "from drillyard.emulator.simulation.clusters import simulate\n"
        "print([simulate(seed).trace for seed in range(6)])"
    )
    here = str([simulate(seed).trace for seed in range(6)])
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-c", program]
        told = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        assert told.stdout.strip() == here


def test_a_failure_names_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    def stumble(client: SimulatedClient) -> None:
        raise ArithmeticError("no random numbers")

    monkeypatch.setattr(SimulatedClient, "start", stumble)
    with pytest.raises(ArithmeticError) as failure:
        simulate(77)
    assert any("seed 77" in note for note in failure.value.__notes__)
