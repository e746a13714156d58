"""No fault is left behind when programs, commands, the fault guard and the keeper are killed at random moments."""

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
SPARE_ROUNDS = 10  # some rounds have no guard or program to kill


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
    """Run rounds until `kills` processes have been killed, including at least one program and one fault guard."""
    seed = seed or random.SystemRandom().randrange(1 << 32)
    print(f"seed {seed}")
    with running_cluster() as deployment:
        killer = CleanupStressTest(deployment.home, random.Random(seed))
        with stopped(deployment.members()["tikv1"]["pid"]):
            assert killer.find_leftovers() == ["tikv1 is paused"]
        for _ in range(kills + SPARE_ROUNDS):
            killer.run_round()  # raises if a fault is left behind
            if sum(killer.kills.values()) >= kills and killer.kills.keys() >= VICTIMS:
                break
    print(f"killed: {killer.kills}")
    assert sum(killer.kills.values()) >= kills
    assert killer.kills.keys() >= VICTIMS
