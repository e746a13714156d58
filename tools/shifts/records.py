"""The recorded results of shifts, one JSON line per trial."""

from __future__ import annotations

from pathlib import Path

import msgspec

from drillyard.drills import catalogue
from drillyard.drills.rulesets.shift.sources import SUITE
from drillyard.drills.run import GradedTrial

PATH = Path(__file__).resolve().parents[2] / "bench" / "results" / "shifts.jsonl"


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    operator: str
    level: int
    seed: int
    suite_version: int
    generator: str  # the level's hash, which changes with the generator
    score: float | None  # None for a void trial
    failed_events: tuple[str, ...]
    harms: int
    cpu_s: tuple[float, ...] = ()  # the CPU time used by the start, by every tenth minute, and by the end
    peak_mb: int = 0


def from_trial(trial: GradedTrial, operator: str) -> Record:
    header, grade = trial.trial, trial.grade
    failed = tuple(event.name for event in grade.events if event.reasons)
    level, generator = SUITE.levels[header.drill], catalogue.hash_of(header.drill)
    return Record(operator, level, header.seed, SUITE.version, generator, grade.score, failed, len(grade.harm))


def read_all() -> list[Record]:
    """Return the latest record of each trial. Those of the current version must be from the current generator."""
    current = {catalogue.hash_of(name) for name in SUITE.levels}
    found = msgspec.json.Decoder(Record).decode_lines(PATH.read_bytes()) if PATH.exists() else []
    valid = (one for one in found if one.suite_version < SUITE.version or one.generator in current)
    return list({(one.operator, one.suite_version, one.level, one.seed): one for one in valid}.values())


def append(record: Record) -> None:
    with PATH.open("ab") as file:
        file.write(msgspec.json.encode(record) + b"\n")
