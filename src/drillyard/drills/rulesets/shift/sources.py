"""The suite of generated shifts."""

from __future__ import annotations

from functools import cache

from drillyard.drills.rulesets.contract.sources import GeneratedSuite
from drillyard.drills.rulesets.shift import generator, identity
from drillyard.drills.rulesets.shift.assembly import FIRST_TEST_SEED
from drillyard.drills.rulesets.shift.events import library

KINDS = {**library.SHIFT_INCIDENTS, **library.SHIFT_REQUESTS, **library.DANGERS}


@cache
def hash_level(level: int) -> str:
    trial, _ = generator.plan_shift(level, 0)
    kinds = KINDS | dict(library.SHIFT_OVERLOADS) if generator.LEVELS[level].overload_chance else KINDS
    all_kinds = generator.assemble_shift(trial, level, 0, list(identity.sample_events(trial, kinds)))
    return identity.hash_shifts(
        [all_kinds, *(generator.generate_shift(level, n) for n in identity.SAMPLE_SEEDS)], kinds
    )


SUITE = GeneratedSuite(
    name="shifts",
    version=5,
    levels={generator.name_of(level): level for level in generator.LEVELS},
    first_test_seed=FIRST_TEST_SEED,
    generate=generator.generate_shift,
    hash_level=hash_level,
)
SOURCES = (SUITE,)
