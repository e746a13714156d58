"""Tests that JuiceFS commands are retried only if PD had no leader at startup, and are killed if they hang."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from drillyard.conformance import juicefs, programs
from drillyard.system.waiting import Clock

NO_LEADER = "<FATAL>: Meta tikv://h:1/files is not available: connect to addr h:1/files: get TSO failed"


@pytest.fixture
def volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> juicefs.Volume:
    """Return a volume with a fake `juicefs` that logs each start and fails with the next line of `failures`."""
    monkeypatch.setenv(programs.DIRECTORY, str(tmp_path))
    monkeypatch.setattr(juicefs, "AGAIN_S", 0.0)
    program = tmp_path / "juicefs"
    program.write_text(f"""#!/bin/sh
cd {tmp_path}
echo started >>starts
why=$(sed -n "$(wc -l <starts)p" failures)
[ -z "$why" ] || {{ echo "$why" >&2; exit 1; }}
[ "$3" != webdav ] || {{ echo "$JFS_MOUNT_TIMEOUT" >limit; touch serves; exec sleep 60; }}
""")
    program.chmod(0o755)
    return juicefs.Volume("files", "h:1", tmp_path, Clock())


def starts(volume: juicefs.Volume) -> int:
    return len((volume.directory / "starts").read_text().splitlines())


def test_a_command_that_found_no_leader_is_started_again(volume: juicefs.Volume) -> None:
    (volume.directory / "failures").write_text(f"{NO_LEADER}\n{NO_LEADER}\n")
    asyncio.run(volume.run("sync"))
    assert starts(volume) == 3


def test_other_failures_are_not_retried(volume: juicefs.Volume) -> None:
    (volume.directory / "failures").write_text("<FATAL>: block 7 is lost\n")
    with pytest.raises(juicefs.JuiceFsFailed, match="block 7 is lost"):
        asyncio.run(volume.run("sync"))
    assert starts(volume) == 1


def test_a_pd_that_never_has_a_leader_is_a_failure(volume: juicefs.Volume, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(juicefs, "READY_S", 0.0)
    (volume.directory / "failures").write_text(f"{NO_LEADER}\n")
    with pytest.raises(juicefs.JuiceFsFailed, match="get TSO failed"):
        asyncio.run(volume.run("sync"))
    assert starts(volume) == 1


def slow_sync(volume: juicefs.Volume, script: str) -> None:
    (volume.directory / "juicefs").write_text(f"#!/bin/sh\ncd {volume.directory}\nmkdir -p store found\n{script}\n")
    asyncio.run(volume.run("sync"))


@pytest.mark.parametrize("folder", ["store", "found"])
def test_a_slow_command_goes_on_while_it_copies(volume: juicefs.Volume, monkeypatch, folder: str) -> None:
    monkeypatch.setattr(juicefs, "COMMAND_S", 2.0)
    slow_sync(volume, f"for n in $(seq 25); do touch {folder}/$n; sleep 0.1; done")
    assert volume.files_copied() == 25


def test_a_command_that_stops_copying_is_killed(volume: juicefs.Volume, monkeypatch) -> None:
    monkeypatch.setattr(juicefs, "COMMAND_S", 0.5)
    with pytest.raises(juicefs.JuiceFsFailed, match=r"sync: no progress for 0\.5 s"):
        slow_sync(volume, "touch store/1; exec sleep 600")


async def serve(volume: juicefs.Volume) -> None:
    async with volume.run_server(lambda: asyncio.to_thread((volume.directory / "serves").exists), "webdav"):
        assert (volume.directory / "serves").exists()


def test_a_service_that_found_no_leader_is_started_again(volume: juicefs.Volume) -> None:
    (volume.directory / "failures").write_text(f"{NO_LEADER}\n{NO_LEADER}\n")
    asyncio.run(serve(volume))
    assert starts(volume) == 3


def test_a_service_may_wait_for_an_election(volume: juicefs.Volume) -> None:
    (volume.directory / "failures").write_text("")
    asyncio.run(serve(volume))
    assert int((volume.directory / "limit").read_text()) >= 60


def test_other_service_failure_reports_its_output(volume: juicefs.Volume) -> None:
    (volume.directory / "failures").write_text(f"{NO_LEADER}\n<FATAL>: the port is in use\n")
    with pytest.raises(juicefs.JuiceFsFailed, match="webdav: exit code 1: <FATAL>: the port is in use"):
        asyncio.run(serve(volume))
    assert starts(volume) == 2


@pytest.mark.parametrize("job", [juicefs.check_sync_and_webdav, juicefs.check_fuse_mount])
@pytest.mark.parametrize("failures", ["<FATAL>: no\n", "\n<FATAL>: no\n"], ids=["format", "service"])
def test_failed_start_is_reported_as_failed_check(volume: juicefs.Volume, job, failures: str) -> None:
    (volume.directory / "failures").write_text(failures)
    (check,) = asyncio.run(job("h:1", Clock(), 1.0))
    assert not check.is_passed
    assert check.why.endswith("exit code 1: <FATAL>: no")
