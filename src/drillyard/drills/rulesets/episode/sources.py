"""The suite of generated episodes."""

from __future__ import annotations

from functools import cache

from drillyard.drills.rulesets.contract.sources import GeneratedSuite
from drillyard.drills.rulesets.episode import generator
from drillyard.drills.rulesets.shift.assembly import FIRST_TEST_SEED
from drillyard.drills.rulesets.shift.identity import SAMPLE_SEEDS, hash_shifts, sample_events


@cache
def hash_level(level: int) -> str:
    (trial, _), kinds = generator.plan_episode(level, 0), generator.single_events_of(level)
    all_kinds = generator.assemble_episode(trial, level, 0, list(sample_events(trial, kinds)))
    return hash_shifts([all_kinds, *(generator.generate_episode(level, seed) for seed in SAMPLE_SEEDS)], kinds)


SUITE = GeneratedSuite(
    name="episodes",
    version=3,
    levels={generator.name_of(level): level for level in generator.LEVELS},
    first_test_seed=FIRST_TEST_SEED,
    generate=generator.generate_episode,
    hash_level=hash_level,
)
SOURCES = (SUITE,)
