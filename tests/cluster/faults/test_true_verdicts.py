"""Check that health verdicts match the cluster's real behaviour under random faults.

This runs one seed on real processes and sockets. More seeds run on virtual time in tests/cluster/virtual.
"""

import random

import pytest

from tests.support.verdict_proofs import FAULT_KINDS, many_regions, random_faults


@pytest.mark.timeout(900)
def test_verdicts_hold_after_random_faults_on_processes(tmp_path):
    chance = random.Random(1)
    with many_regions(tmp_path / "home") as checker:
        for _ in range(5):
            checker.lead_at(*chance.sample(checker.stores, chance.randint(1, 3)))
            checker.prove(random_faults(chance, checker.stores, FAULT_KINDS), random.Random(chance.random()))
