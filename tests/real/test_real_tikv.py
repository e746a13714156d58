"""Tests a real TiKV on the local runtime: startup, open-file limits and the diagnosis of exits."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from real_pd import executable

from drillyard.cli import exit_codes
from drillyard.clients.tikv import RawClient
from drillyard.wire import kvrpcpb, services
from tests.support.shell import CLI, Shell
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(600)
PATIENCE_S = 100


@pytest.fixture
def binaries(real_tikv: Path) -> tuple[str, ...]:
    return ("--tikv-binary", str(real_tikv), "--pd-binary", str(executable("pd-server-81")))


@pytest.fixture
def yard(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path / "home")
    yield shell
    shell.clear()


def succeed(yard: Shell, *words: str) -> dict[str, Any]:
    ran = yard(*words, "--json")
    assert ran.code == exit_codes.OK, ran
    return ran.document


def members(yard: Shell) -> dict[str, Any]:
    return {one["name"]: one for one in yard("status", "--json").document["deployment"]["members"]}


def cause_of_an_exit(yard: Shell) -> dict[str, Any]:
    until(
        lambda: any(one["state"] == "exited" for one in members(yard).values()), "a member exits", timeout_s=PATIENCE_S
    )
    error = yard("verify", "--json").document["error"]
    assert "thread_id" not in error["text"]
    assert all(len(line) <= 500 for line in error["log_lines"])
    return dict(error["cause"])


def start(yard: Shell, member: str) -> None:
    succeed(yard, "start", member)
    succeed(yard, "verify", "--wait", "--timeout", str(PATIENCE_S))


@pytest.mark.parametrize("options", [(), ("--profile", "upstream")], ids=["no option", "upstream"])
def test_up_needs_only_the_binaries(binaries: tuple[str, ...], yard: Shell, options: tuple[str, ...]) -> None:
    assert "real TiKV" in succeed(yard, "up", *binaries, *options)["report"]["proven"]
    down = succeed(yard, "down")["down"]
    assert (len(down["stopped"]), down["killed"]) == (6, [])
    assert sum(path.stat().st_size for path in yard.home.glob("deployments/default/data/tikv*/**/*")) < 1 << 30


def test_the_required_open_file_limit_is_exact(binaries: tuple[str, ...], yard: Shell) -> None:
    unprivileged = ["setpriv", "--bounding-set=-sys_resource"] if os.geteuid() == 0 else []

    def up(limit: int) -> subprocess.CompletedProcess[str]:
        command = [*unprivileged, "prlimit", f"--nofile=1024:{limit}", *CLI, "up", "--pd", "1", "--tikv", "1"]
        return subprocess.run([*command, *binaries], env=yard.env, capture_output=True, text=True, check=False)

    refused = up(1767)
    assert refused.returncode == exit_codes.COULD_NOT_START
    assert "tikv0 needs 1768 open files, but the limit is 1767" in refused.stderr
    started = up(1768)
    assert started.returncode == exit_codes.OK, started.stderr


async def ask_for_a_ttl(pd: str) -> None:
    """Send RawGetKeyTTL, which makes a store without `storage.enable-ttl` panic."""
    with closing(RawClient([pd])) as client:
        await client._send_key_request(services.TIKV.RawGetKeyTTL, kvrpcpb.RawGetKeyTTLRequest(), b"k", is_write=True)


def test_a_signal_a_panic_and_damage_each_have_their_cause(binaries: tuple[str, ...], yard: Shell) -> None:
    succeed(yard, "up", "--pd", "1", *binaries)
    succeed(yard, "put", "k", "v")
    succeed(yard, "kill", "tikv1")
    start(yard, "tikv1")
    os.kill(members(yard)["tikv1"]["pid"], signal.SIGTERM)
    cause = cause_of_an_exit(yard)
    assert (cause["name"], cause["mend"]) == ("killed", "`drillyard start tikv1`")
    start(yard, "tikv1")

    asyncio.run(ask_for_a_ttl(members(yard)["pd0"]["addresses"]["client"]))
    cause = cause_of_an_exit(yard)
    (crashed,) = cause["members"]
    assert (cause["name"], cause["text"]) == ("crashed", f"{crashed} crashed: get ttl on non-ttl store")
    start(yard, crashed)

    succeed(yard, "stop", "tikv2")
    for log in yard.home.glob("deployments/default/data/tikv2/raft-engine/*.raftlog"):
        with log.open("r+b") as file:
            file.write(b"damaged!")
    for _ in range(20):  # a real store often exits before its fatal line is written
        yard("start", "tikv2")
        cause = cause_of_an_exit(yard)
        if cause["name"] != "unknown":
            break
    assert (cause["name"], cause["mend"]) == ("data-corrupted", "`drillyard replace tikv2`")
    assert yard("get", "k").out == "v\n"
