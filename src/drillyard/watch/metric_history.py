"""Record the members' recent metrics in the deployment directory while a trial or `watch` is running.

Each scrape is stored as a compressed file named after its timestamp. A failed scrape is stored with empty content.
"""

from __future__ import annotations

import asyncio
import os
import zlib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.errors import DrillyardError
from drillyard.model.member import DeployedMember

SCRAPE_INTERVAL_S = 10.0
MIN_PERIOD_S = 3 * SCRAPE_INTERVAL_S  # holds the two scrapes that a mean needs, even if a timeout delays each round
MAX_SCRAPED_MEMBERS = 16  # maximum number of members to scrape automatically; a real store returns about 1 MB
MAX_SCRAPES = 180  # number of scrapes to keep per member


def _scrape_files(cluster: ClusterAccess, member: str) -> list[Path]:
    """Return the member's scrape files, oldest first."""
    return sorted((cluster.deployment.directory / "metrics" / member).glob("[0-9]*"))


async def record(cluster: ClusterAccess) -> None:
    """Scrape the members' metrics periodically until cancelled."""
    while True:
        with suppress(DrillyardError):
            members = deployment.members if (deployment := await cluster.refresh()).is_up else ()
            await asyncio.gather(*(_scrape_member(cluster, member) for member in members[:MAX_SCRAPED_MEMBERS]))
        await asyncio.sleep(SCRAPE_INTERVAL_S)


async def scrape_unrecorded(cluster: ClusterAccess, members: Sequence[DeployedMember]) -> None:
    """Scrape those of the members that `record` leaves out, unless they were scraped recently."""
    recorded = {member.name for member in cluster.deployment.members[:MAX_SCRAPED_MEMBERS]}
    due = (
        one
        for one in members
        if one.name not in recorded and not select_scrapes(cluster, one.name, SCRAPE_INTERVAL_S / 2, 1)
    )
    await asyncio.gather(*(_scrape_member(cluster, member) for member in due))


async def _scrape_member(cluster: ClusterAccess, member: DeployedMember) -> None:
    page, at = b"", int(cluster.clock.now())
    if member.running and not member.paused:
        with suppress(CallFailed):
            page = (await cluster.ask(member, "GET", "/metrics")).body
    folder = cluster.deployment.directory / "metrics" / member.name
    with suppress(OSError):  # the cluster was deleted, or the disk is full
        for one in () if folder.exists() else (folder.parent, folder):
            one.mkdir(mode=0o700, exist_ok=True)
        draft = folder / f".{os.getpid()}"
        draft.write_bytes(zlib.compress(page, 1))
        draft.replace(folder / f"{at:012d}")
        for old in sorted(filter(str.isdecimal, os.listdir(folder)))[:-MAX_SCRAPES]:  # noqa: PTH208  # faster
            (folder / old).unlink()


def select_scrapes(cluster: ClusterAccess, member: str, last_s: float, most: int) -> list[Path]:
    """Return up to `most` evenly spaced scrape files from the last `last_s` seconds, oldest first."""
    now = int(cluster.clock.now())
    files: list[Path] = []
    for path in _scrape_files(cluster, member):
        # Several processes may record at once, and a rate between two scrapes a moment apart would be wrong.
        earliest = int(files[-1].name) + 0.8 * SCRAPE_INTERVAL_S if files else now - last_s
        if path.name.isdecimal() and int(path.name) >= earliest:
            files.append(path)
    return files[:: -max(1, -(-len(files) // most))][::-1]


def read_scrape(path: Path) -> str | None:
    try:
        return zlib.decompress(path.read_bytes()).decode(errors="replace")
    except (OSError, zlib.error):  # the file was just deleted, or is damaged
        return None


def read(cluster: ClusterAccess, member: str, last_s: float, most: int) -> dict[int, str]:
    """Return the scrapes of `select_scrapes`, keyed by age."""
    now, files = int(cluster.clock.now()), select_scrapes(cluster, member, last_s, most)
    return {now - int(path.name): page for path in files if (page := read_scrape(path)) is not None}
