"""The subprocess that runs a single campaign trial. It gets a `TrialJob`, and sends the result files under `files`."""

from __future__ import annotations

import asyncio

from msgspec import json

from drillyard.campaigns import parent_link
from drillyard.campaigns.records import TrialJob
from drillyard.campaigns.trial import run_attempt


async def _run(job_line: bytes) -> None:
    task = asyncio.create_task(run_attempt(json.decode(job_line, type=TrialJob)))
    parent_link.follow(lambda line: None, task.cancel)
    parent_link.send(files=await task)


def main() -> int:
    return parent_link.run_child(_run)
