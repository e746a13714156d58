"""A campaign's output folder, which holds the plan and one subfolder per trial attempt.

Each attempt is written to a staging folder and then renamed into place, without replacing an existing attempt. An
attempt is therefore stored atomically and at most once. The folder is readable only by its owner, because the tapes
reveal the drills' true causes.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from msgspec import json

from drillyard.campaigns.records import FILES, FORMAT, MAX_TRIALS, RESULT, CampaignPlan, TrialKey, TrialResult
from drillyard.errors import Busy, Misuse, OutOfDiskSpace, RuntimeRefusal
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import MAX_RECORDING_BYTES, BadInput, short_repr
from drillyard.inputs.records import convert
from drillyard.model.transcript import CAMPAIGN_PLAN
from drillyard.runtimes.plan_files import write_private
from drillyard.system import locks

T = TypeVar("T")
PLAN, TRIALS, REPORT = CAMPAIGN_PLAN, "trials", "report.html"
_ATTEMPT = re.compile(r"([0-9a-f]{20})-([1-9][0-9]*)")


@dataclass(frozen=True, slots=True)
class TrialAttempt:
    result: TrialResult
    path: Path


class CampaignFolder:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._staging_dir = path

    def read_plan(self) -> CampaignPlan:
        """Read the stored campaign plan. Raises Misuse if it is missing or invalid."""
        if not (self.path / PLAN).is_file():
            raise Misuse(
                f"{self.path} is not a campaign output folder",
                "use the folder that you passed to `campaign run --output`",
            )
        fix = "run the campaign again with the same --output"
        if (plan := _read_record(self.path / PLAN, CampaignPlan, fix)).trial_count > MAX_TRIALS:
            raise BadInput(f"{self.path / PLAN} has more than {MAX_TRIALS:,} trials", fix)
        return plan

    def read_attempts(self) -> dict[str, list[TrialAttempt]]:
        """Return the stored attempts by trial ID, oldest first. Raises Misuse if a result file is invalid."""
        found: dict[str, list[TrialAttempt]] = {}
        for path in sorted((self.path / TRIALS).glob("*"), key=lambda one: (len(one.name), one.name)):
            if named := _ATTEMPT.fullmatch(path.name):
                result = _read_record(path / RESULT, TrialResult, f"remove {path} and run the campaign again")
                found.setdefault(named[1], []).append(TrialAttempt(result, path))
        return found

    @contextmanager
    def lock_shard(self, shard: int, shards: int) -> Iterator[None]:
        """Create the folder and lock it for one shard. Different shards can use the folder concurrently.

        Raises Misuse if the folder is unusable, and Busy if this shard is already running.
        """
        self._staging_dir, lock = (self.path / TRIALS / f".{shard}-of-{shards}{end}" for end in ("", ".lock"))
        with ExitStack() as stack:
            try:
                if self.path.is_dir() and not (self.path / TRIALS).is_dir() and (self.path / PLAN).exists():
                    raise OSError(errno.EEXIST, f"it contains an unrelated {PLAN}")
                self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
                (self.path / TRIALS).mkdir(mode=0o700, exist_ok=True)
                stack.enter_context(locks.hold_lock(lock, 0.0))
            except OSError as error:
                raise Misuse(
                    f"{self.path} cannot be used: {error.strerror}", "use a different --output folder"
                ) from error
            except Busy:
                raise Busy(
                    f"this campaign is already running in {self.path}", "wait for it to finish, or stop it"
                ) from None
            shutil.rmtree(self._staging_dir, ignore_errors=True)
            with self._explain_write_errors():
                self._staging_dir.mkdir()
            stack.callback(shutil.rmtree, self._staging_dir, ignore_errors=True)
            yield

    @contextmanager
    def _explain_write_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            fix = "or move the folder and change --output; the results so far are saved"
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise OutOfDiskSpace(
                    f"the disk that holds {self.path} is full", f"free some space there, {fix}"
                ) from error
            raise RuntimeRefusal(f"{self.path} cannot be written: {error.strerror}", f"fix that, {fix}") from error

    def write_plan(self, plan: CampaignPlan) -> None:
        with self._explain_write_errors():
            write_private(self._staging_dir / PLAN, json.format(json.encode(plan)).decode() + "\n")
            (self._staging_dir / PLAN).replace(self.path / PLAN)

    def add_attempt(self, key: TrialKey, earlier: Sequence[TrialAttempt], files: Mapping[str, str]) -> TrialAttempt:
        """Store and return a trial's next attempt.

        If another shard has already stored an attempt with the same number, that attempt is kept and returned
        instead.
        """
        number = int(earlier[-1].path.name.rpartition("-")[2]) + 1 if earlier else 1
        path = self.path / TRIALS / f"{key.id}-{number}"
        with self._explain_write_errors():
            self._write_atomically(path, files)
        return TrialAttempt(_read_record(path / RESULT, TrialResult, f"remove {path} and run the campaign again"), path)

    def _write_atomically(self, path: Path, files: Mapping[str, str]) -> None:
        aside = Path(tempfile.mkdtemp(dir=self._staging_dir))
        for name in FILES:
            if name in files:
                with (aside / name).open("w", encoding="utf-8") as out:
                    out.write(files[name])
                    out.flush()
                    os.fsync(out.fileno())
        try:
            aside.rename(path)
        except OSError as error:
            if error.errno not in (errno.EEXIST, errno.ENOTEMPTY):
                raise


def _read_record(path: Path, kind: type[T], fix: str) -> T:
    try:
        tree = parse_json(read_text(path, MAX_RECORDING_BYTES), str(path))
    except BadInput as error:
        raise BadInput(error.problem, fix) from error
    if isinstance(tree, dict) and (found := tree.get("format", FORMAT)) != FORMAT:
        problem = f"{path} has format {short_repr(found)}, but this version of drillyard reads format {FORMAT}"
        raise BadInput(problem, "use the version of drillyard that wrote it")
    return convert(tree, kind, str(path), fix)
