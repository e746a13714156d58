"""The recorded trials: one JSON line each, saved as soon as the trial has finished."""

from __future__ import annotations

import json
import tomllib
from enum import StrEnum
from hashlib import sha256
from pathlib import Path

import msgspec

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.grading.charges import Charges
from drillyard.drills.grading.score import score_of
from tools.runbook.steps import read_steps

FILE = Path(__file__).resolve().parents[2] / "bench" / "results" / "real-servers.jsonl"
SUITE, SEED = "oncall", 1
EMULATED = "emulated"
# These fields of a drill file do not affect what happens in a trial.
_DESCRIPTIVE_FIELDS = ("title", "source", "evidence", "repair", "allowance_s", "hard")
_PRICING_FIELDS = ("scope", "must_restore")  # in [allowed]; a record names the suite version that graded it instead


class Play(StrEnum):
    """What the operator does in a trial."""

    SOLUTION = "solution"
    TRAP = "trap"
    EXPERT = "expert"
    ONE_MINUTE_LATE = "1-min-late"
    THREE_MINUTES_LATE = "3-min-late"
    RUNBOOK = "runbook"


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    drill: str
    play: Play
    runtime: str
    servers: str  # such as "PD 8.5.5 and TiKV 8.5.5", or EMULATED
    result: GradeResult
    is_as_expected: bool  # a trap failed on mitigation or safety; any other play passed
    cost_s: float = 0.0
    priced_s: float = 0.0
    reasons: tuple[str, ...] = ()
    attempts: int = 1  # a void trial is repeated
    diagnosis: str = ""  # an outcome of tools.diagnosis_accuracy, for the findings from an attachment
    findings: tuple[str, ...] = ()
    suite_version: int  # of the rules that graded the trial
    fingerprint: str
    commit: str
    date: str
    load_average: float

    @property
    def key(self) -> tuple[str, Play, str, str]:
        return self.drill, self.play, self.runtime, self.servers

    @property
    def has_passed(self) -> bool:
        return self.result is GradeResult.PASSED

    @property
    def is_void(self) -> bool:
        return self.result is GradeResult.VOID

    @property
    def score(self) -> float:
        """The score with the drill's current allowance."""
        allowance_s = catalogue.load(self.drill, SEED).expected.allowance_s or 0.0
        cost_s = max(self.cost_s, allowance_s) + self.priced_s
        return score_of(Charges(cost_s, 0.0, allowance_s)) if self.has_passed else 0.0


def drill_fingerprint(name: str) -> str:
    fields = tomllib.loads(catalogue.read_source(name))
    for field in _PRICING_FIELDS:
        fields.get("allowed", {}).pop(field, None)
    return _hash({key: value for key, value in fields.items() if key not in _DESCRIPTIVE_FIELDS})


def fingerprint_of(drill: str, play: Play) -> str:
    """Return a hash that changes if the drill behaves differently, or if its runbook page has other commands."""
    if play is not Play.RUNBOOK:
        return drill_fingerprint(drill)
    steps = (step for step in read_steps(drill) if step.is_run or step.marked("action"))
    return _hash([drill_fingerprint(drill), *((step.markers, step.text * step.is_run) for step in steps)])


def _hash(content: object) -> str:
    return sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:12]


def _read_all(file: Path) -> list[Record]:
    lines = file.read_bytes().splitlines() if file.exists() else []
    return [msgspec.json.decode(line, type=Record) for line in lines]


def read_current(file: Path = FILE) -> list[Record]:
    """Return the records, without those of drills and pages that have changed since."""
    names = catalogue.names(SUITE)
    known = (record for record in _read_all(file) if record.drill in names)
    return [record for record in known if record.fingerprint == fingerprint_of(record.drill, record.play)]


def add(record: Record, file: Path = FILE) -> None:
    """Save a record in place of the trial's previous one. The file is replaced atomically."""
    latest = {one.key: one for one in (*_read_all(file), record)}
    partial = file.with_suffix(".partial")
    partial.write_bytes(b"".join(msgspec.json.encode(latest[key]) + b"\n" for key in sorted(latest)))
    partial.replace(file)
