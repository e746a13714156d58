"""`restart --rolling` on a real cluster: each member is restarted once, never two at a time, and writes go on."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

import drillyard
from drillyard.clients.tikv import RawClient
from drillyard.errors import WrongState
from drillyard.runtimes import journal
from tests.support.attempts import served


async def write_until(done: asyncio.Event, endpoints: tuple[str, ...]) -> list[bytes]:
    """Writes one key after the other, each until it is acknowledged."""
    client, written = RawClient(endpoints), []
    try:
        while not done.is_set():
            key = b"%d" % len(written)
            if (await client.put(key, b"v")).is_ok:
                written.append(key)
            await asyncio.sleep(0.01)
        return [key for key in written if (await served(partial(client.get, key))).value != b"v"]
    finally:
        client.close()


def test_members_are_restarted_one_after_the_other_while_clients_write(tmp_path: Path) -> None:
    async def run() -> None:
        async with drillyard.cluster(home=tmp_path, timeout_s=110) as cluster:
            before = {row.name: row.pid for row in (await cluster.status()).members}
            done = asyncio.Event()
            writing = asyncio.create_task(write_until(done, cluster.pd_endpoints))
            await cluster.evict_leaders("tikv0")
            report = await cluster.rolling_restart()
            evictions = [one for one in await cluster.schedulers() if one["members"]]
            assert evictions == [{"name": "evict-leader-scheduler", "members": ["tikv0"]}], "they are as before"
            done.set()
            assert await writing == [], "no acknowledged write is lost"
            assert report.is_ready, report.trouble
            after = {row.name: row.pid for row in (await cluster.status()).members}
            assert all(after[name] != pid for name, pid in before.items())
            records = journal.read((await cluster.status()).directory / "journal.jsonl")
            turns = [(one["what"], one["member"]) for one in records if one["what"] in ("exited", "started")]
            turns = turns[len(before) :]  # behind the start of all
            assert len(turns) == 2 * len(before), "each once"
            assert all(a[1] == b[1] for a, b in list(pairwise(turns))[::2]), "the next ends when the last one runs"

    asyncio.run(run())


def test_a_cluster_that_cannot_lose_a_member_is_left_alone(tmp_path: Path) -> None:
    async def run() -> None:
        async with drillyard.cluster(home=tmp_path, pd=1, tikv=1, timeout_s=110) as cluster:
            before = (await cluster.status()).members
            with pytest.raises(WrongState, match="cannot lose a PD now"):
                await cluster.act("rolling-restart")
            assert (await cluster.status()).members == before

    asyncio.run(run())
