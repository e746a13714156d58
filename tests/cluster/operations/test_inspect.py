"""Tests for reading members' log files."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest
from stub_cluster import StubCluster

from drillyard.operations import status


@pytest.mark.parametrize(
    ("log_at", "out_at", "told"),
    [(1000, 2000, ["log", "out"]), (2000, 1000, ["out", "log"]), (1000, 1000, ["log", "out"])],
)
def test_log_files_are_ordered_by_modification_time(tmp_path: Path, log_at: int, out_at: int, told: list[str]) -> None:
    async def run() -> list[str]:
        async with StubCluster(tmp_path) as stub:
            cluster = stub.access()
            member = (await cluster.refresh()).member("tikv1")
            for path, text, at in ((member.log_path, "log", log_at), (member.out_path, "out", out_at)):
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(f"{text}\n")
                os.utime(path, (at, at))
            return [line.text for line in await status.logs(cluster, "tikv1", 10)]

    assert asyncio.run(run()) == told


STAMPED = tuple(f"[2026/12/18 08:00:0{second}.000 +00:00] [INFO] {second}" for second in range(4))
AT = 1766044800.0 + 365 * 86400  # timestamp of STAMPED[0]


@pytest.mark.parametrize(
    ("lines", "since", "most", "told"),
    [
        (STAMPED, AT + 2, 10, STAMPED[2:]),
        (STAMPED, AT + 1, 2, STAMPED[2:]),
        (STAMPED, AT + 9, 10, ()),
        ((STAMPED[0], "a stack", STAMPED[3], "another"), AT + 3, 10, (STAMPED[3], "another")),
        (("no line", "tells its time"), AT, 10, ("no line", "tells its time")),
    ],
)
def test_logs_since_timestamp(
    tmp_path: Path, lines: tuple[str, ...], since: float, most: int, told: tuple[str, ...]
) -> None:
    async def run() -> tuple[str, ...]:
        async with StubCluster(tmp_path) as stub:
            cluster = stub.access()
            path = (await cluster.refresh()).member("tikv1").log_path
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("\n".join(lines))
            return tuple(line.text for line in await status.logs(cluster, "tikv1", most, since))

    assert asyncio.run(run()) == told


def test_escape_codes_are_stripped() -> None:
    coloured = "\x1b[2m2026-12-18\x1b[0m \x1b[1;32m INFO\x1b[0m [raft] \x1b[Kready"
    assert status.without_escape_codes(coloured) == "2026-12-18  INFO [raft] ready"
