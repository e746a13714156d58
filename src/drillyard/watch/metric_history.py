"""Record the members' recent metrics in the deployment directory while a trial or `watch` is running.

Each scrape is stored as a compressed file named after its timestamp. A failed scrape is stored with empty content.
"""

from __future__ import annotations

import asyncio
import os
import zlib
from contextlib import suppress
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.errors import DrillyardError
from drillyard.model.member import DeployedMember

SCRAPE_INTERVAL_S = 10.0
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


async def _scrape_member(cluster: ClusterAccess, member: DeployedMember) -> None:
    page, at = b"", int(cluster.clock.now())
    if member.running and not member.paused:
        with suppress(CallFailed):
            page = (await cluster.ask(member, "GET", "/metrics")).body
    folder = cluster.deployment.directory / "metrics" / member.name
    with suppress(OSError):  # the cluster was deleted, or the disk is full
        for one in () if folder.exists() else (folder.parent, folder):
            one.mkdir(mode=0o700, exist_ok=True)
        (folder / f"{at:012d}").write_bytes(zlib.compress(page, 1))
        for old in sorted(filter(str.isdecimal, os.listdir(folder)))[:-MAX_SCRAPES]:  # noqa: PTH208  # faster
            (folder / old).unlink()


def read(cluster: ClusterAccess, member: str, last_s: float, most: int) -> dict[int, str]:
    """Return up to `most` evenly spaced scrapes from the last `last_s` seconds, keyed by age and oldest first."""
    now, found = int(cluster.clock.now()), {}
    files = [
        path for path in _scrape_files(cluster, member) if path.name.isdecimal() and now - int(path.name) <= last_s
    ]
    for path in files[:: -max(1, -(-len(files) // most))][::-1]:
        with suppress(OSError, zlib.error):  # the file is still being written or was just deleted
            found[now - int(path.name)] = zlib.decompress(path.read_bytes()).decode(errors="replace")
    return found
