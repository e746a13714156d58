"""What a campaign plans, sends to a trial's process, and keeps of it. Pure records; `folder` has the files."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from typing import Annotated

from msgspec import Meta, Struct

from drillyard.drills.grading import Grade

FORMAT = 1
MOST_TRIALS = 100_000
ATTEMPTS = 3  # of a trial that is void
RESULT, TAPE, PAGE, OUTPUT = "result.json", "tape.jsonl", "page.html", "output.txt"  # the files of an attempt
FILES = (RESULT, TAPE, PAGE, OUTPUT)


class Record(Struct, frozen=True, kw_only=True):
    pass


class Terms(Record, frozen=True):
    """What is the same in all trials."""

    runtime: str
    grade: str = "full"
    time_limit_s: float | None = None
    calls: int | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None


class PlannedOperator(Record, frozen=True):
    label: str
    run: str  # as `drill run --operator` takes it
    sandbox: bool = False
    sandbox_paths: tuple[str, ...] = ()
    sandbox_env: tuple[str, ...] = ()
    prometheus: bool = False
    files: tuple[tuple[str, str], ...] = ()  # the program's own, each with its hash


class PlannedDrill(Record, frozen=True):
    name: str
    suite: str  # with its version; empty for a user's file
    hash: str
    text: str = ""  # of a user's file
    is_combined: bool = False


class TrialKey(Record, frozen=True):
    """Trials with the same drill and round have the same seed."""

    operator: str
    drill: str
    round: int

    @property
    def id(self) -> str:
        """A name for files, whatever the label is."""
        return sha256(repr((self.operator, self.drill, self.round)).encode()).hexdigest()[:20]


class CampaignPlan(Record, frozen=True):
    terms: Terms
    operators: Annotated[tuple[PlannedOperator, ...], Meta(min_length=1)]
    drills: Annotated[tuple[PlannedDrill, ...], Meta(min_length=1)]
    seed: int
    trials: int
    format: int = FORMAT

    @property
    def size(self) -> int:
        return len(self.operators) * len(self.drills) * self.trials

    def keys(self, shard: int = 1, shards: int = 1) -> Iterator[TrialKey]:
        """Round by round, so that a part of a campaign has all drills. Trials that are compared share their shard."""
        count = len(self.drills)
        for number in range(shard - 1, count * self.trials, shards):
            before = number // count  # each round begins with the next drill, so that no shard gets only slow ones
            drill, round_ = self.drills[(number + before) % count].name, self.seed + before
            yield from (TrialKey(operator=one.label, drill=drill, round=round_) for one in self.operators)


class TrialJob(Record, frozen=True):
    """One trial, for a process on any machine."""

    version: str
    terms: Terms
    operator: PlannedOperator
    drill: PlannedDrill
    round: int
    directory: str = ""  # in which a program starts, if that machine has it


class Usage(Record, frozen=True):
    """None: the operator has not reported it."""

    input_tokens: int | None = None
    output_tokens: int | None = None
    cost: float | None = None


class TrialResult(Record, frozen=True):
    """Of one attempt."""

    key: TrialKey
    seed: int
    version: str
    suite: str
    drill_hash: str
    terms: Terms
    operator_hash: str  # of its command, options and files
    isolation: str
    grade: Grade
    calls: int = 0
    usage: Usage = Usage()
    wall_s: float = 0.0
    has_tape: bool = True
    is_combined: bool = False
    error: str = ""  # with which the operator ended
    format: int = FORMAT
