"""Chooses the faults of `run --chaos` from a seed.

Members and kinds are drawn without replacement, so every member fails once before any fails twice. With independent
draws, a short test would often end before a leader had failed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random

from drillyard.errors import Misuse
from drillyard.faults.fault import Fault, check_abilities
from drillyard.faults.kinds import KINDS
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.quantities import Duration, parse_seconds
from drillyard.inputs.records import suggest
from drillyard.model.member import DeployedMember

DEFAULT_KINDS = ("kill", "pause", "cut")
# These kinds apply to any one member, and healing them loses nothing.
CHAOS_KINDS = (*DEFAULT_KINDS, "latency", "packet-loss", "slow-disk", "stutter")
DEFAULT_INTERVAL_S, MIN_INTERVAL_S, MAX_INTERVAL_S = 10.0, 1.0, 86_400.0
MAX_SEED = 2**63 - 1


@dataclass(frozen=True, slots=True)
class ChaosPlan:
    """The settings of a series of faults. Empty `kinds` stand for the default kinds that the cluster supports."""

    seed: int
    kinds: tuple[str, ...] = ()
    interval_s: float = DEFAULT_INTERVAL_S

    @classmethod
    def from_user_input(cls, seed: int | None, kinds: str | Sequence[str], interval_s: Duration | None) -> ChaosPlan:
        """Validate the settings, and choose a seed if there is none. Raises `Misuse`."""
        if seed is None:
            seed = Random().randrange(1, 10**6)  # noqa: S311 - short enough to retype
        if not (isinstance(seed, int) and 0 <= seed <= MAX_SEED):
            raise Misuse(f"the chaos seed cannot be {short_repr(seed)}", f"use a whole number from 0 to {MAX_SEED}")
        return cls(seed, _parse_kinds(kinds), _parse_interval(interval_s))


def _parse_kinds(kinds: str | Sequence[str]) -> tuple[str, ...]:
    names = [name.strip() for name in (kinds.split(",") if isinstance(kinds, str) else kinds)]
    for name in names:
        if name not in CHAOS_KINDS:
            fix = f"choose from: {', '.join(CHAOS_KINDS)}" if name in KINDS else suggest(name, CHAOS_KINDS)
            raise Misuse(f"chaos has no fault kind {short_repr(name)}", fix)
    return tuple(kind for kind in CHAOS_KINDS if kind in names)  # the order given does not change the series


def _parse_interval(interval_s: Duration | None) -> float:
    try:
        seconds = DEFAULT_INTERVAL_S if interval_s is None else parse_seconds(interval_s)
    except BadInput as error:
        raise Misuse(f"the chaos interval: {error.problem}", error.fix) from None
    if not MIN_INTERVAL_S <= seconds <= MAX_INTERVAL_S:
        raise Misuse(f"the chaos interval cannot be {seconds:g} s", "use a duration from 1s to 24h")
    return seconds


def supported_kinds(wanted: Sequence[str], members: Sequence[DeployedMember]) -> tuple[str, ...]:
    """Return the wanted kinds, or the default kinds that all members support. Raises `FaultRefused`."""
    for kind in wanted:
        for member in members:
            check_abilities(KINDS[kind], member.name, member.abilities)
    return tuple(wanted) or tuple(
        kind for kind in DEFAULT_KINDS if all(KINDS[kind].needs <= member.abilities for member in members)
    )


def fault_series(plan: ChaosPlan, targets: Sequence[str]) -> Iterator[tuple[float, Fault]]:
    """Yield faults without end, each with the seconds from the start of the previous one to its own start."""
    random = Random(plan.seed)  # noqa: S311 - must be reproducible
    delay_s = plan.interval_s * (0.1 + 0.2 * random.random())  # early, so that a short test meets a fault too
    for kind, target in zip(_draw(plan.kinds, random), _draw(sorted(targets), random), strict=True):
        yield delay_s, Fault(kind, target, for_s=plan.interval_s / 2)
        delay_s = plan.interval_s * (0.8 + 0.4 * random.random())


def _draw(names: Sequence[str], random: Random) -> Iterator[str]:
    while True:  # only `random()` is guaranteed to give the same numbers in every Python version
        yield from sorted(names, key=lambda _: random.random())
