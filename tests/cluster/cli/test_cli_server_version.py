"""Starts clusters with `--version`. A stand-in for TiUP installs the emulated servers as the vendor's binaries."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

from drillyard.api import ClusterOptions, Yard
from drillyard.runtimes.local.runtime import LocalRuntime
from tests.support.fake_tiup import VERSION, FakeTiup
from tests.support.fake_tiup import tiup as tiup
from tests.support.shell import Shell
from tests.support.waiting import until, until_async


def test_a_killed_download_is_finished_and_a_restart_needs_no_tiup(tiup: FakeTiup, tmp_path: Path) -> None:
    shell = Shell(tmp_path / "home")
    words = ("up", "--version", VERSION, "--topology", str(shell.topology(1, 1)), "--json")
    tiup.stall.touch()
    try:
        with shell.begin(*words) as killed:
            until(tiup.binary("pd").exists)
            killed.kill()
        with shell.begin(*words) as second:
            assert second.stderr is not None
            first_line = second.stderr.readline()
            tiup.stall.unlink()
            second.communicate()
        assert "waiting for another TiUP download" in first_line  # the killed command's TiUP was still writing
        assert second.returncode == 0
        tiup.program.unlink()
        assert shell(*words).document["ok"]
        assert shell("down").code == 0
        assert shell("up").code == 0
        plan = LocalRuntime(shell.home).require_plan("default")
        assert plan.executables.pd.argv == (str(tiup.binary("pd")),)
        assert plan.executables.tikv.argv == (str(tiup.binary("tikv")),)
    finally:
        tiup.stall.unlink(missing_ok=True)
        shell.clear()


def test_the_timeout_starts_after_the_download(tiup: FakeTiup, tmp_path: Path) -> None:
    shell = Shell(tmp_path / "home")

    async def steps() -> None:
        tiup.stall.touch()
        options = ClusterOptions(version=VERSION, topology=shell.topology(1, 1))
        starting = asyncio.create_task(Yard(shell.home).up(options))
        await until_async(tiup.binary("pd").exists)
        await asyncio.sleep(1)
        resumed = time.time()
        tiup.stall.unlink()
        report = await starting
        assert report.is_ready
        assert report.elapsed_s <= time.time() - resumed

    try:
        asyncio.run(steps())
    finally:
        shell.clear()
