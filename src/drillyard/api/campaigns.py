"""Run campaigns, and read their results and tapes."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Sequence
from pathlib import Path

from drillyard.campaigns.campaign_run import CampaignRun
from drillyard.campaigns.executors import available_cores, open_local_pool
from drillyard.campaigns.folder import CampaignFolder
from drillyard.campaigns.merging import summarise
from drillyard.campaigns.plan import check_runnable_locally, install_servers, read_campaign_file
from drillyard.campaigns.records import TrialResult
from drillyard.campaigns.report_files import report_if_stopped, update_folder_report
from drillyard.campaigns.summary import CampaignSummary
from drillyard.drills.run import GradedTrial, grade_tape
from drillyard.errors import Misuse


async def run_campaign(
    home: Path,
    file: Path,
    output: Path,
    jobs: int | None,
    shard: tuple[int, int],
    on_result: Callable[[TrialResult], None],
    *,
    rerun_void: bool,
    max_errors: int | None,
) -> CampaignSummary:
    """The implementation of `Yard.campaign`."""
    if jobs is not None and jobs < 1:
        raise Misuse(f"jobs is {jobs}", "pass 1 or more")
    if not 1 <= shard[0] <= shard[1]:
        raise Misuse(f"shard {shard} does not exist", "pass (I, N) with I from 1 to N, such as (2, 4)")
    plan, folder, directory = read_campaign_file(file, warnings.warn), CampaignFolder(output), Path.cwd() / file.parent
    check_runnable_locally(plan, directory, home, output)
    await install_servers(plan, home)
    with open_local_pool(jobs or available_cores(), home) as pool, folder.lock_shard(*shard):
        trials = CampaignRun(plan, list(plan.trial_keys(*shard)), folder, directory, rerun_void=rerun_void)
        with report_if_stopped(output):
            await trials.run(pool, lambda attempt, is_finished: on_result(attempt.result), max_errors)
    return update_folder_report(output, shard)


def load_campaign(
    folders: str | os.PathLike[str] | Sequence[str | os.PathLike[str]], *, operators: Sequence[str] = ()
) -> CampaignSummary:
    """Load the results in a campaign's output folder, or merge those of several folders, as `campaign report` does.

    `operators` selects operators by label. Raises `Misuse` if a folder is invalid or the results are incompatible.
    """
    paths = [folders] if isinstance(folders, str | os.PathLike) else folders
    if not paths:
        raise Misuse("the list of campaign folders is empty", "pass at least one output folder")
    return summarise([Path(path) for path in paths], [operators] if isinstance(operators, str) else operators)


def read_tape(path: str | os.PathLike[str]) -> GradedTrial:
    """Read a trial's tape, and return its events and grade. Raises `Misuse` if it is invalid or still being written."""
    return grade_tape(Path(path))
