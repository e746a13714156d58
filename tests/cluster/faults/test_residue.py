"""Programs, commands, the guard and the keeper are killed at random moments, and no fault is left behind."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from bench.deployment import running_cluster
from bench.fault_cleanup import CleanupStressTest

VICTIMS = {"program", "guard"}
SPARE_ROUNDS = 10  # a round may find no guard, or start no program


@contextmanager
def stopped(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize(
    ("kills", "seed"),
    [
        pytest.param(8, 1, id="eight", marks=pytest.mark.timeout(300)),
        pytest.param(50, None, id="fifty", marks=[pytest.mark.long, pytest.mark.timeout(1200)]),
    ],
)
def test_no_fault_outlives_kills(kills: int, seed: int | None) -> None:
    """Rounds go on until there were enough kills, of a program and of the guard among them."""
    seed = seed or random.SystemRandom().randrange(1 << 32)
    print(f"seed {seed}")
    with running_cluster() as deployment:
        killer = CleanupStressTest(deployment.home, random.Random(seed))
        with stopped(deployment.members()["tikv1"]["pid"]):
            assert killer.find_leftovers() == ["tikv1 is stopped"]
        for _ in range(kills + SPARE_ROUNDS):
            killer.run_round()  # raises if something is left
            if sum(killer.kills.values()) >= kills and killer.kills.keys() >= VICTIMS:
                break
    print(f"killed: {killer.kills}")
    assert sum(killer.kills.values()) >= kills
    assert killer.kills.keys() >= VICTIMS
