"""Runs etcd's client library and etcdctl against the emulated PD, and checks the recorded responses against a real
PD.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections.abc import Iterator

import pytest
from real_pd import RealPd, executable

from tests.support import etcd_story
from tests.support.pd_processes import PdProcesses


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    servers = PdProcesses(tmp_path_factory.mktemp("pd"))
    servers.start()
    try:
        servers.wait_until_whole()
        yield ",".join(f"127.0.0.1:{port}" for port in servers.client_ports)
    finally:
        servers.close()


def etcdctl(endpoints: str, *arguments: str, fails: bool = False) -> str:
    command = [executable("etcdctl"), "--endpoints", endpoints, "--command-timeout=30s", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode != 0) == fails, done.stdout + done.stderr
    return done.stderr if fails else done.stdout


def test_locks_elections_and_watches_of_the_client_library(endpoints: str) -> None:
    done = subprocess.run(
        [executable("etcd-client"), endpoints, "20"], capture_output=True, text=True, timeout=300, check=False
    )
    assert (done.returncode, done.stdout) == (0, "all is well\n"), done.stderr


def test_the_command_line(endpoints: str) -> None:
    members = json.loads(etcdctl(endpoints, "member", "list", "--write-out=json"))["members"]
    assert sorted(member["name"] for member in members) == ["pd0", "pd1", "pd2"]
    assert etcdctl(endpoints, "endpoint", "health").count("is healthy") == 3
    assert etcdctl(endpoints, "put", "greeting", "hello") == "OK\n"
    assert etcdctl(endpoints, "get", "greeting") == "greeting\nhello\n"
    lease = etcdctl(endpoints, "lease", "grant", "600").split()[1]
    assert etcdctl(endpoints, "put", "leased", "x", f"--lease={lease}") == "OK\n"
    assert f"lease {lease} revoked" in etcdctl(endpoints, "lease", "revoke", lease)
    assert etcdctl(endpoints, "get", "leased") == ""
    assert etcdctl(endpoints, "del", "greeting") == "1\n"
    assert "does not serve" in etcdctl(endpoints, "user", "add", "root", "--no-password", fails=True)


def test_a_real_pd_still_answers_as_recorded(pd: RealPd) -> None:
    told = asyncio.run(etcd_story.tell(int(pd.endpoints.split(",")[0].rpartition(":")[2])))
    assert not (wrong := etcd_story.unlike(told)), "\n".join(wrong)
