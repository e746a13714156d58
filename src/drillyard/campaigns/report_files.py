"""Writes a campaign's reports to files."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

from drillyard.campaigns.folder import PLAN, REPORT
from drillyard.campaigns.merging import summarise
from drillyard.campaigns.reports.html_report import render_campaign_report
from drillyard.campaigns.summary import CampaignSummary
from drillyard.errors import Misuse, RuntimeRefusal


def update_folder_report(folder: Path, shard: tuple[int, int]) -> CampaignSummary:
    """Write the HTML report for all results in the output folder, and return the summary of one shard."""
    summary = summarise([folder], shard=shard)
    write_html_report(summary if shard[1] == 1 else summarise([folder]), folder / REPORT)
    return summary


@contextmanager
def report_if_stopped(folder: Path) -> Iterator[None]:
    """If the campaign has to stop, write the report of its results so far, provided that there is room for it."""
    try:
        yield
    except RuntimeRefusal:
        with suppress(Misuse):
            update_folder_report(folder, (1, 1))
        raise


def write_html_report(summary: CampaignSummary, path: Path) -> None:
    write_report_file(
        path,
        render_campaign_report(summary, lambda file: quote(os.fsencode(os.path.relpath(file, path.absolute().parent)))),
    )


def write_report_file(path: Path, text: str) -> None:
    """Write a report file. A new file is readable only by its owner, because grades reveal the true causes."""
    if str(path) == "-":
        raise Misuse("cannot write this report to stdout, which is used for the text summary", "specify a file")
    if path.name == PLAN:
        raise Misuse(f"{path} would overwrite a campaign plan", "choose another file name")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(mode=0o600)
        path.write_text(text, "utf-8", "backslashreplace", newline="")
    except OSError as error:
        raise Misuse(f"{path} cannot be written: {error.strerror}", "choose another path") from error
