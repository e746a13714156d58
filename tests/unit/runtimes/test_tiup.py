"""Tests how `--version` becomes server binaries, with a stand-in for TiUP."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path
from typing import Any

import msgspec
import pytest

from drillyard.api import ClusterOptions, Yard
from drillyard.campaigns.plan import read_campaign_file
from drillyard.campaigns.records import CampaignSettings
from drillyard.campaigns.reports.text_report import describe_real_servers
from drillyard.campaigns.trial import build_up_request
from drillyard.drills import catalogue
from drillyard.drills.run import build_cluster_request, can_run_on, load_for_cluster
from drillyard.errors import ExecutableUnusable, Misuse
from drillyard.runtimes.contract import ContainerImages, UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from tests.support.fake_tiup import VERSION, FakeTiup
from tests.support.fake_tiup import tiup as tiup
from tests.support.waiting import until_async

BOTH = [f"install pd:{VERSION}", f"install tikv:{VERSION}"]


async def resolve(tiup: FakeTiup, version: str = VERSION, **options: Any) -> UpRequest:
    request = ClusterOptions(version=version, **options).request("one")
    return await RuntimeDispatcher(tiup.home.parent / "yard").install_servers(request)


@pytest.mark.parametrize("version", [VERSION, VERSION.removeprefix("v")])
def test_a_version_becomes_binaries(tiup: FakeTiup, version: str, capsys: pytest.CaptureFixture[str]) -> None:
    request = asyncio.run(resolve(tiup, version))
    assert request == UpRequest("one", pd_binary=str(tiup.binary("pd")), tikv_binary=str(tiup.binary("tikv")))
    assert tiup.calls == BOTH
    out, err = capsys.readouterr()
    assert out == ""
    assert f"downloading tikv:{VERSION} with TiUP" in err


def test_an_installed_version_needs_no_tiup(tiup: FakeTiup, capsys: pytest.CaptureFixture[str]) -> None:
    first = asyncio.run(resolve(tiup))
    capsys.readouterr()
    tiup.program.unlink()
    assert asyncio.run(resolve(tiup)) == first
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    "version", ["", "8.5", "nightly", "--force", "../v8.5.5", "v8.5.5-a/../b", "v8.5.5 tidb", "v8.5.5\n", "v8.5.5:x"]
)
def test_an_invalid_version_never_reaches_tiup(tiup: FakeTiup, version: str) -> None:
    with pytest.raises(Misuse, match="is not a PD and TiKV version; give a full version"):
        asyncio.run(resolve(tiup, version))
    assert tiup.calls == []
    assert not tiup.home.exists()


def test_without_tiup_the_error_says_how_to_install_it(tiup: FakeTiup) -> None:
    tiup.program.unlink()
    with pytest.raises(ExecutableUnusable, match=r"neither on PATH nor in .*install it with `curl .*install\.sh"):
        asyncio.run(resolve(tiup))


@pytest.mark.parametrize("has_tiup_home", [True, False])
def test_tiup_is_found_where_its_installer_puts_it(
    tiup: FakeTiup, has_tiup_home: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_tiup_home:
        monkeypatch.delenv("TIUP_HOME")
    home = tiup.home if has_tiup_home else Path.home() / ".tiup"
    (home / "bin").mkdir(parents=True)
    tiup.program.rename(home / "bin" / "tiup")
    assert asyncio.run(resolve(tiup)).pd_binary == str(home / "components" / "pd" / VERSION / "pd-server")


def test_failures_quote_tiup(tiup: FakeTiup) -> None:
    with pytest.raises(ExecutableUnusable, match=r"could not install pd:v9\.9\.9: .*unknown version.*`tiup list pd`"):
        asyncio.run(resolve(tiup, "v9.9.9"))
    shutil.rmtree(tiup.mirror / "tikv")
    with pytest.raises(ExecutableUnusable, match=r"did not install .*tikv-server: The component `tikv` not found"):
        asyncio.run(resolve(tiup))
    shutil.rmtree(tiup.mirror)
    with pytest.raises(ExecutableUnusable, match=r"no such file or directory.*`tiup mirror show`"):
        asyncio.run(resolve(tiup))


def test_an_unusable_tiup_home_is_reported(tiup: FakeTiup) -> None:
    tiup.home.touch()
    with pytest.raises(ExecutableUnusable, match="set TIUP_HOME to another folder"):
        asyncio.run(resolve(tiup))


def test_a_binary_takes_precedence_for_its_role(tiup: FakeTiup) -> None:
    request = asyncio.run(resolve(tiup, pd_binary="mine"))
    assert (request.pd_binary, request.tikv_binary) == ("mine", str(tiup.binary("tikv")))
    assert tiup.calls == [f"install tikv:{VERSION}"]


@pytest.mark.parametrize("runtime", ["compose", "kubernetes"])
def test_container_runtimes_take_any_tag_without_tiup(tiup: FakeTiup, runtime: str) -> None:
    request = asyncio.run(resolve(tiup, "nightly", runtime=runtime))
    assert (request.images, request.pd_binary) == (ContainerImages("pingcap/pd:nightly", "pingcap/tikv:nightly"), None)
    assert tiup.calls == []


def test_an_image_is_rejected_before_any_download(tiup: FakeTiup, tmp_path: Path) -> None:
    with pytest.raises(Misuse, match="cannot run container images"):
        asyncio.run(Yard(tmp_path / "yard").up(ClusterOptions(version=VERSION, pd_image="mine:1")))
    assert tiup.calls == []


def test_concurrent_starts_wait_for_one_download(tiup: FakeTiup) -> None:
    async def steps() -> None:
        tiup.stall.touch()
        first = asyncio.create_task(resolve(tiup, tikv_binary="mine"))
        await until_async(tiup.binary("pd").exists)
        second = asyncio.create_task(resolve(tiup, tikv_binary="mine"))
        finished, _ = await asyncio.wait([first, second], timeout=0.3)
        tiup.stall.unlink()
        assert not finished
        assert await first == await second

    asyncio.run(steps())
    assert tiup.calls == [f"install pd:{VERSION}"]


def test_an_interrupted_download_is_repeated(tiup: FakeTiup) -> None:
    async def interrupt() -> None:
        task = asyncio.create_task(resolve(tiup))
        await until_async(tiup.binary("pd").exists)
        task.cancel()
        await asyncio.wait([task])

    tiup.stall.touch()
    asyncio.run(interrupt())
    tiup.stall.unlink()
    assert not tiup.is_whole("pd")
    asyncio.run(resolve(tiup))
    assert tiup.is_whole("pd")


def test_a_download_that_the_user_interrupted_is_repeated(tiup: FakeTiup) -> None:
    (tiup.binary("pd").parent / "download123").mkdir(parents=True)
    asyncio.run(resolve(tiup))
    assert tiup.is_whole("pd")


def test_drills_treat_a_version_like_real_binaries(tiup: FakeTiup) -> None:
    by_version = ClusterOptions(version=VERSION).request("drill")
    by_path = UpRequest("drill", pd_binary="pd-server", tikv_binary="tikv-server")
    runnable = set()
    for name in catalogue.names(None):
        drill = load_for_cluster(name, 1, by_version)
        runnable.add(can_run := can_run_on(drill, by_version))
        assert can_run == can_run_on(drill, by_path)
        if can_run:
            one, other = build_cluster_request(drill, by_version), build_cluster_request(drill, by_path)
            assert (one.topology, one.relays) == (other.topology, other.relays)
    assert runnable == {True, False}
    assert tiup.calls == []


def test_a_drill_that_cannot_get_its_servers_leaves_no_tape(tiup: FakeTiup, tmp_path: Path) -> None:
    yard = Yard(tmp_path / "yard")
    with pytest.raises(Misuse, match="virtual runtime cannot run real servers"):
        asyncio.run(yard.drill("store-lost", version=VERSION, runtime="virtual"))
    with pytest.raises(ExecutableUnusable, match="unknown version"):
        asyncio.run(yard.drill("store-lost", version="v9.9.9"))
    assert not list(yard.home.glob("tapes/*"))


def test_a_campaign_records_its_version_and_fails_before_any_trial(tiup: FakeTiup, tmp_path: Path) -> None:
    file = tmp_path / "campaign.toml"
    file.write_text('operators = ["none"]\ndrills = ["store-lost"]\nversion = "9.9.9"\n')
    terms = read_campaign_file(file).terms
    assert (terms.runtime, describe_real_servers(terms)) == ("local", "PD v9.9.9 and TiKV v9.9.9")
    assert build_up_request(terms, "one") == ClusterOptions(runtime="local", version="v9.9.9").request("one")
    with pytest.raises(ExecutableUnusable, match="unknown version"):
        asyncio.run(Yard(tmp_path / "yard").campaign(file, tmp_path / "results"))
    assert not (tmp_path / "results").exists()


def test_campaign_settings_without_a_version_still_load() -> None:
    assert msgspec.json.decode('{"runtime": "local"}', type=CampaignSettings).server_version is None
