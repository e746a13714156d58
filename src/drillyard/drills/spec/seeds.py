"""Seeds for the drills of a suite run.

Each drill needs its own faulty members, or one drill's alert would reveal the faulty member of the next. Everything
else that is random, such as the background notices and the cluster ID, must be the same for all drills, or it would
identify the drill. A derived seed therefore has two parts. Its last six digits come from the run and choose the
background. The whole seed, whose leading digits depend on the drill's name, chooses the members.
"""

from __future__ import annotations

from random import Random

BACKGROUND_SEEDS = 10**6


def derive_drill_seed(name: str, run_seed: int) -> int:
    own_part = Random(f"{run_seed} {name}").randrange(1, 1000)  # noqa: S311  # must be reproducible
    return own_part * BACKGROUND_SEEDS + run_seed % BACKGROUND_SEEDS


def background_seed(seed: int) -> int:
    """Return the part of a seed that all drills of a suite run share."""
    return seed % BACKGROUND_SEEDS if seed > 0 else seed
