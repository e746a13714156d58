"""The fix that `verify` suggests repairs the cluster when it is run verbatim, even with a non-default cluster name."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
from collections.abc import Callable

import httpx
import pytest

from tests.support.shell import Shell
from tests.support.waiting import until

NAME = "other"


def _state(drillyard: Shell, member: str) -> str:
    document = drillyard("status", "--name", NAME, "--json").document
    return next(str(one["state"]) for one in document["deployment"]["members"] if one["name"] == member)


def _signal(number: int, *members: str) -> Callable[[Shell], None]:
    def send(drillyard: Shell) -> None:
        document = drillyard("status", "--name", NAME, "--json").document
        pids = {one["name"]: one["pid"] for one in document["deployment"]["members"]}
        for member in members:
            os.kill(pids[member], number)
        wanted = "exited" if number == signal.SIGKILL else "paused"
        until(lambda: all(_state(drillyard, one) == wanted for one in members), f"{members} {wanted}")

    return send


def _stop(*members: str) -> Callable[[Shell], None]:
    def stop(drillyard: Shell) -> None:
        for member in members:
            assert drillyard("stop", member, "--name", NAME).code == 0

    return stop


def _lose_data(member: str) -> Callable[[Shell], None]:
    def lose(drillyard: Shell) -> None:
        _stop(member)(drillyard)
        shutil.rmtree(drillyard.home / "deployments" / NAME / "data" / member)
        drillyard("start", member, "--name", NAME)
        until(lambda: _state(drillyard, member) == "exited", f"{member} to exit")

    return lose


def _remove_pd(drillyard: Shell) -> None:
    """Remove pd1 from the PD cluster, like `pd-ctl member delete`."""
    endpoint = drillyard("connect", "--name", NAME).out.partition(",")[0]
    httpx.delete(f"http://{endpoint}/pd/api/v1/members/name/pd1", timeout=10).raise_for_status()


FAILURES = {
    "killed": _signal(signal.SIGKILL, "tikv1"),
    "paused": _signal(signal.SIGSTOP, "pd1"),
    "stopped": _stop("pd2"),
    "region-quorum-lost": _signal(signal.SIGKILL, "tikv0", "tikv2"),
    "pd-quorum-lost": _stop("pd0", "pd1"),
    "duplicate-store-address": _lose_data("tikv1"),
    "pd-data-lost": _lose_data("pd0"),
    "pd-removed": _remove_pd,
}


@pytest.fixture
def cluster(drillyard: Shell) -> Shell:
    assert drillyard("up", "--name", NAME, "--topology", str(drillyard.topology())).code == 0
    return drillyard


def _follow_fix(cluster: Shell) -> str:
    """Run the commands that `verify` suggests as the fix, and return the name of the diagnosed cause."""
    cause = cluster("verify", "--name", NAME, "--json").document["error"]["cause"]
    commands = re.findall(r"`drillyard ([^`]+)`", cause["mend"])
    assert commands, cause
    if cause["name"] in ("duplicate-store-address", "pd-removed"):  # the owner decides to replace the member
        commands = [f"replace {member} --name {NAME}" for member in cause["members"]]
    for command in commands:
        assert f"--name {NAME}" in command
        done = cluster(*shlex.split(command))
        assert done.code == 0, (cause["name"], command, done)
    return str(cause["name"])


@pytest.mark.provokes("pd-removed")
@pytest.mark.parametrize("names", [tuple(FAILURES)[:4], tuple(FAILURES)[4:]], ids=" ".join)
def test_each_printed_fix_works(cluster: Shell, names: tuple[str, ...]) -> None:
    for name in names:
        FAILURES[name](cluster)
        assert _follow_fix(cluster) == name
        for _ in range(2):  # the first fix may only restore quorum; later fixes start the remaining members
            if cluster("verify", "--name", NAME, "--wait", "--timeout", "20").code == 0:
                break
            _follow_fix(cluster)
        assert cluster("verify", "--name", NAME, "--wait").code == 0, name
