"""Incompatible changes to an existing cluster are rejected: mixing releases, switching TLS and moving addresses."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from drillyard.api import ClusterOptions, Yard
from drillyard.cli import exit_codes
from drillyard.errors import PlanDiffers
from drillyard.inputs.topology_file import parse_topology
from drillyard.runtimes.local import keeper_client
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.runtimes.local.sockets import keeper_socket
from drillyard.system import release
from tests.support.shell import Shell
from tests.support.shell import drillyard as drillyard
from tests.support.waiting import until

REFUSED = (
    "start tikv2",
    "restart pd0",
    "restart --rolling",
    "replace tikv2",
    "scale --tikv 4",
    "fault add latency tikv0",
    "fault heal --all",
    "act start member=tikv2",
)
TLS = """
    pd-config.security = { cacert-path = "/ca.pem", cert-path = "/cert.pem", key-path = "/key.pem" }
    tikv-config.security = { ca-path = "/ca.pem", cert-path = "/cert.pem", key-path = "/key.pem" }
"""


@pytest.mark.provokes("other-release")
@pytest.mark.timeout(300)
def test_commands_after_an_upgrade_work_or_suggest_a_full_restart(drillyard: Shell, tmp_path: Path) -> None:
    installed = shutil.copytree(release.ROOT, tmp_path / "installed" / "drillyard")
    drillyard.env["PYTHONPATH"] = str(installed.parent)
    directory = drillyard.home / "deployments" / "default"
    assert drillyard("up", "--topology", str(drillyard.topology(pd=1))).code == exit_codes.OK
    assert drillyard("fault", "add", "kill", "tikv2", "--force").code == exit_codes.OK
    (installed / "emulator" / "more.py").write_text("IS_NEW = True\n")

    assert drillyard("put", "cart", "3 bolts").code == exit_codes.OK
    before = {name: (directory / name).read_text() for name in ("journal.jsonl", "plan.json", "launch.json")}
    for command in REFUSED:
        ran = drillyard(*command.split())
        assert ran.code != exit_codes.OK, command
        assert "`drillyard down`, then `drillyard up`" in " ".join((ran.out + ran.err).split()), ran
    assert {name: (directory / name).read_text() for name in before} == before

    # skip the release check, as an older client would
    asyncio.run(keeper_client.send_request(keeper_socket(directory), "start", "tikv2"))
    until(lambda: "cause: other-release" in drillyard("verify").err, "tikv2 to refuse to start")

    for command in ("down", "up", "restart tikv1"):
        assert drillyard(*command.split()).code == exit_codes.OK, command
    assert drillyard("get", "cart").out == "3 bolts\n"


@pytest.mark.parametrize("role", ["pd", "tikv"])
def test_member_refuses_to_run_under_a_legacy_keeper(role: str) -> None:
    member = [sys.executable, "-m", f"drillyard.emulator.{role}.server", "--version"]
    keeper = [sys.executable, "-c", f"import subprocess; exit(subprocess.call({member}))", release.LEGACY_KEEPER_MODULE]
    ran = subprocess.run(keeper, capture_output=True, text=True, timeout=60, check=False)
    assert ran.returncode == 1
    assert "another release" in ran.stderr


@pytest.mark.parametrize("tikv", [3, 4])
@pytest.mark.parametrize(("had", "wanted", "word"), [("", TLS, "on"), (TLS, "", "off")], ids=["on", "off"])
def test_tls_is_switched_only_without_data(runtime: LocalRuntime, had: str, wanted: str, word: str, tikv: int) -> None:
    asked = parse_topology(f"pd = 1\ntikv = {tikv}\n{wanted}")
    asyncio.run(runtime.plan(asked))
    plan = asyncio.run(runtime.plan(parse_topology(f"pd = 1\ntikv = 3\n{had}")))
    (plan.data_dir("pd0") / "member").mkdir(parents=True)
    with pytest.raises(PlanDiffers, match=f"TLS cannot be switched {word}"):
        asyncio.run(Yard(runtime.home.root).up(ClusterOptions(topology=asked)))
    assert runtime.load_plan() == plan


def test_a_pd_with_data_keeps_its_peer_port(runtime: LocalRuntime) -> None:
    plan = asyncio.run(runtime.plan(parse_topology("pd = 1\ntikv = 1")))
    (plan.data_dir("pd0") / "member").mkdir(parents=True)
    with pytest.raises(PlanDiffers, match="peer address"):
        asyncio.run(runtime.plan(parse_topology("[[pd]]\npeer-port = 3999\n[[tikv]]")))


def test_store_with_data_cannot_take_another_stores_address(runtime: LocalRuntime) -> None:
    def with_ports(*ports: int):
        stores = "".join(f"[[tikv]]\nclient-port = {port}\n" for port in ports)
        return asyncio.run(runtime.plan(parse_topology(f"[[pd]]\n{stores}")))

    plan = with_ports(3996, 3997, 3998)
    for name in ("tikv0", "tikv1"):
        (plan.data_dir(name) / "db").mkdir(parents=True)
    with pytest.raises(
        PlanDiffers, match="tikv0 cannot listen on port 3997: that address is registered in PD for tikv1"
    ):
        with_ports(3997, 3996, 3998)
    assert runtime.load_plan() == plan
    assert with_ports(3995, 3997, 3998) != plan
