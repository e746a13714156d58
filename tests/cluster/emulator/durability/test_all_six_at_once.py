"""Tests that acknowledged writes survive a simultaneous crash of all six members.

SIGKILL preserves the page cache, but a power failure does not. The power failure tests therefore truncate or corrupt
each write-ahead log after its last fsync. They must detect stores that acknowledge writes before syncing.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from six_members import SixMembers, Writer

PAGE = 4096


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SixMembers]:
    cluster = SixMembers(tmp_path)
    yield cluster
    cluster.kill_all()


def nothing_behind(durable: bytes, lost: bytes) -> bytes:
    return durable


def pages_missing(durable: bytes, lost: bytes) -> bytes:
    """Simulate out-of-order writeback, in which some unsynced pages keep their old contents."""
    pages = [lost[start : start + PAGE] for start in range(0, len(lost), PAGE)]
    return durable + b"".join(page if random.random() < 0.5 else random.randbytes(len(page)) for page in pages)


def test_sigkill_of_all_six_loses_nothing_that_was_acknowledged(cluster: SixMembers) -> None:
    async def scenario() -> None:
        writer = Writer(cluster)
        for _ in range(2):
            cluster.start()
            await writer.write_until(acknowledged=400)
        cluster.start()
        assert len(writer.acknowledged) >= 800
        assert await writer.lost() == []

    asyncio.run(scenario())


@pytest.mark.parametrize("disk", [nothing_behind, pages_missing])
def test_a_power_cut_for_all_six_loses_nothing_that_was_acknowledged(
    cluster: SixMembers, disk: Callable[[bytes, bytes], bytes]
) -> None:
    async def scenario() -> None:
        writer = Writer(cluster)
        for _ in range(2):
            cluster.start()
            await writer.write_until(acknowledged=400)
            cluster.lose_what_was_not_synced(disk)
        cluster.start()
        assert len(writer.acknowledged) >= 800
        assert await writer.lost() == []

    asyncio.run(scenario())


def test_stores_that_acknowledge_before_the_disk_are_caught(cluster: SixMembers) -> None:
    async def scenario() -> None:
        writer = Writer(cluster)
        cluster.start()
        await cluster.until_three_voters()
        await writer.write_until(acknowledged=100)  # make sure there is a cluster to recover
        cluster.start(bug=True)
        await writer.write_until(acknowledged=400)
        assert cluster.lose_what_was_not_synced(nothing_behind) > 0
        cluster.start()
        assert await writer.lost() != []

    asyncio.run(scenario())
