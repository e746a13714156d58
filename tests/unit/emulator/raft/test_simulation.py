"""Simulate Raft groups with several hundred seeds. To run more seeds:

DRILLYARD_SEEDS=5000 DRILLYARD_FIRST_SEED=1000 pytest tests/unit/emulator/raft/test_simulation.py --timeout=0
"""

from __future__ import annotations

import os

import pytest
from histories import run
from planted import (
    CHANGES,
    DEPOSED,
    DUELS,
    ELECTION_CRASHES,
    REPLACEMENTS,
    SLOW_DISKS,
    SLOW_REPLACEMENTS,
    SMALL_STEPS,
    STRAGGLING_SNAPSHOTS,
)
from raft_groups import RaftScale, simulate

from drillyard.emulator.simulation.world import Random

FIRST = int(os.environ.get("DRILLYARD_FIRST_SEED", "0"))
SEEDS = int(os.environ.get("DRILLYARD_SEEDS", "240"))
CHUNKS = 8
SCALES = {
    "slow disks": SLOW_DISKS,
    "election crashes": ELECTION_CRASHES,
    "duels": DUELS,
    "small steps": SMALL_STEPS,
    "deposed leaders": DEPOSED,
    "changes": CHANGES,
    "replacements": REPLACEMENTS,
    "slow replacements": SLOW_REPLACEMENTS,
    "straggling snapshots": STRAGGLING_SNAPSHOTS,
}


@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_random_faults(chunk: int) -> None:
    for seed in range(FIRST + chunk, FIRST + SEEDS, CHUNKS):
        run(seed)


@pytest.mark.parametrize("scale", SCALES.values(), ids=SCALES.keys())
def test_targeted_fault_profile(scale: RaftScale) -> None:
    for seed in range(FIRST, FIRST + SEEDS // 16):
        run(seed, scale)


def test_the_fault_phase_has_faults() -> None:
    """Guard against a simulation that passes only because nothing happens in it."""
    outcomes = [simulate(seed) for seed in range(20)]
    assert sum(outcome.elections for outcome in outcomes) > 40
    assert sum(outcome.crashes for outcome in outcomes) > 100
    assert sum(outcome.changes for outcome in outcomes) > 10
    assert sum(outcome.snapshots for outcome in outcomes) > 10
    assert sum(outcome.decided for outcome in outcomes) > 400
    calls = [call for outcome in outcomes for call in outcome.history]
    assert {(call.kind, call.outcome) for call in calls} >= {
        (kind, how) for kind in ("get", "put") for how in ("ok", "failed", "unknown")
    }


def test_simulation_is_deterministic() -> None:
    assert [simulate(seed).trace for seed in range(5)] == [simulate(seed).trace for seed in range(5)]
    assert len({simulate(seed).trace for seed in range(5)}) == 5


def test_a_failure_names_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    def stumble(random: Random, n: int) -> int:
        raise ArithmeticError("no random numbers")

    monkeypatch.setattr(Random, "below", stumble)
    with pytest.raises(ArithmeticError) as failure:
        simulate(77)
    assert any("seed 77" in note for note in failure.value.__notes__)
