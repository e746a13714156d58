"""The suite of generated shifts."""

from __future__ import annotations

from drillyard.drills.rulesets.contract.sources import GeneratedSuite
from drillyard.drills.rulesets.shift import generator, identity

SUITE = GeneratedSuite(
    name="shifts",
    version=2,
    levels={generator.name_of(level): level for level in generator.LEVELS},
    first_test_seed=generator.FIRST_TEST_SEED,
    generate=generator.generate_shift,
    hash_level=identity.hash_level,
)
SOURCES = (SUITE,)
