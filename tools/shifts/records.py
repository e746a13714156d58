"""The recorded results of shifts and episodes, one JSON line per trial."""

from __future__ import annotations

from pathlib import Path

import msgspec

from drillyard.drills import catalogue
from drillyard.drills.run import GradedTrial

PATH = Path(__file__).resolve().parents[2] / "bench" / "results" / "shifts.jsonl"
MODEL = "model"


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    operator: str
    drill: str
    seed: int
    generator: str  # the level's hash, which changes with the generator
    score: float | None  # None for a void trial
    events: tuple[str, ...]
    failed_events: tuple[str, ...]
    harms: int
    cpu_s: float = 0.0
    peak_mb: int = 0


def from_trial(trial: GradedTrial, operator: str) -> Record:
    header, grade = trial.trial, trial.grade
    events, failed = (tuple(one.name for one in grade.events if one.reasons or is_all) for is_all in (True, False))
    generator = catalogue.hash_of(header.drill)
    return Record(operator, header.drill, header.seed, generator, grade.score, events, failed, len(grade.harm))


def read_all() -> list[Record]:
    """Return the latest record of each trial, unless its generator has changed since. A model's scores stand."""
    found = msgspec.json.Decoder(Record).decode_lines(PATH.read_bytes()) if PATH.exists() else []
    current = (one for one in found if one.operator == MODEL or one.generator == catalogue.hash_of(one.drill))
    return list({(one.operator, one.drill, one.seed): one for one in current}.values())


def append(record: Record) -> None:
    with PATH.open("ab") as file:
        file.write(msgspec.json.encode(record) + b"\n")
