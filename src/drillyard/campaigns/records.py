"""Serialisable types for campaign plans, trial jobs and trial results. `folder` stores them on disk."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from typing import Annotated

from msgspec import Meta, Struct

from drillyard.drills.grading import Grade
from drillyard.model.transcript import CAMPAIGN_OUTPUT, CAMPAIGN_TAPE

FORMAT = 1
MAX_TRIALS = 100_000
FOLDER_SUITE = "own folder"  # not the folder's path, so that a campaign can be resumed and merged from any checkout
MAX_ATTEMPTS = 3  # maximum attempts for a trial that keeps coming out void (invalid)
# the files stored for each attempt
RESULT, TAPE, PAGE, OUTPUT, TRANSCRIPT = "result.json", CAMPAIGN_TAPE, "page.html", CAMPAIGN_OUTPUT, "tape.transcript"
FILES = (RESULT, TAPE, PAGE, OUTPUT, TRANSCRIPT)


class CampaignRecord(Struct, frozen=True, kw_only=True):
    pass


class CampaignSettings(CampaignRecord, frozen=True):
    """The settings shared by all trials in a campaign."""

    runtime: str
    grade: str = "full"
    time_limit_s: float | None = None
    calls: int | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    server_version: str | None = None


class PlannedOperator(CampaignRecord, frozen=True):
    label: str
    run: str  # same syntax as `drill run --operator`
    sandbox: bool = False
    sandbox_paths: tuple[str, ...] = ()
    sandbox_env: tuple[str, ...] = ()
    prometheus: bool = False
    files: tuple[tuple[str, str], ...] = ()  # (path, hash) for each of the operator's program files


class PlannedDrill(CampaignRecord, frozen=True):
    name: str
    suite: str  # suite name and version; FOLDER_SUITE for a folder's drill; empty for any other custom drill file
    hash: str
    text: str = ""  # contents of a custom drill file
    is_combined: bool = False
    parts: tuple[tuple[str, str], ...] = ()  # if it combines a folder, the name and text of each drill that it can pick


class TrialKey(CampaignRecord, frozen=True):
    """Identifies a trial within a campaign. Trials with the same drill and round use the same seed."""

    operator: str
    drill: str
    round: int

    @property
    def id(self) -> str:
        """A hash of the key that is safe to use as a file name, whatever the operator's label contains."""
        return sha256(repr((self.operator, self.drill, self.round)).encode()).hexdigest()[:20]


class CampaignPlan(CampaignRecord, frozen=True):
    terms: CampaignSettings
    operators: Annotated[tuple[PlannedOperator, ...], Meta(min_length=1)]
    drills: Annotated[tuple[PlannedDrill, ...], Meta(min_length=1)]
    seed: int
    trials: int
    format: int = FORMAT

    @property
    def trial_count(self) -> int:
        return len(self.operators) * len(self.drills) * self.trials

    def trial_keys(self, shard: int = 1, shards: int = 1) -> Iterator[TrialKey]:
        """Yield the keys of one shard's trials.

        Trials are ordered by round, so that a partly finished campaign covers all drills. Trials that differ only in
        the operator are compared with each other, and go to the same shard.
        """
        count = len(self.drills)
        for number in range(shard - 1, count * self.trials, shards):
            before = number // count  # rotate the drill order each round, so that no shard gets only slow drills
            drill, round_ = self.drills[(number + before) % count].name, self.seed + before
            yield from (TrialKey(operator=operator.label, drill=drill, round=round_) for operator in self.operators)


class TrialJob(CampaignRecord, frozen=True):
    """Everything that a subprocess, possibly on another machine, needs to run one trial."""

    version: str
    terms: CampaignSettings
    operator: PlannedOperator
    drill: PlannedDrill
    round: int
    directory: str = ""  # working directory for the operator's program; ignored if the worker has no such directory
    home: str = ""  # the Drillyard home directory; empty for the worker's default


class TokenUsage(CampaignRecord, frozen=True):
    """An operator's token usage and cost. A field is None if the operator did not report it."""

    input_tokens: int | None = None
    output_tokens: int | None = None
    cost: float | None = None
    is_incomplete: bool = False  # the operator may have used more than it reported


class TrialResult(CampaignRecord, frozen=True):
    """The result of one trial attempt."""

    key: TrialKey
    seed: int
    version: str
    suite: str
    drill_hash: str
    terms: CampaignSettings
    operator_hash: str  # hash of the operator's command, options and files
    isolation: str
    grade: Grade
    calls: int = 0
    usage: TokenUsage = TokenUsage()
    wall_s: float = 0.0
    has_tape: bool = True
    is_combined: bool = False
    is_deterministic: bool = False  # a built-in operator on virtual time, so a retry would have the same result
    error: str = ""  # the error message, if the operator crashed
    error_lines: tuple[str, ...] = ()  # the end of its stderr, if it crashed
    timeline: tuple[str, ...] = ()  # the first notable events, as the terminal shows them
    format: int = FORMAT
