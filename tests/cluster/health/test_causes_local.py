"""Trigger the failure causes that need real processes, and check that the CLI diagnoses each one correctly.

The other causes are covered in tests/cluster/virtual/test_causes_virtual.py.
"""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import psutil
import pytest
import tikv
from broken_members import (
    FEW_FILES,
    HANG,
    PORT_TAKEN,
    SLOW_START,
    SMALL_DISK,
    STARVED,
    broken,
)

from drillyard.cli import exit_codes
from drillyard.model.topology import Role
from tests.support.ports import free_port
from tests.support.shell import Ran, Shell
from tests.support.waiting import until

provokes = pytest.mark.provokes
pytestmark = pytest.mark.timeout(300)  # allows for the retries in `cause_of_up`


def up(drillyard: Shell, *words: str) -> Ran:
    return drillyard("up", *words, "--json")


def bring_up(drillyard: Shell, *words: str) -> None:
    """Start a cluster on ports that are reserved for this test.

    If `up` chose the ports, a parallel test could take them once the keeper exits, and the cluster could not restart.
    """
    ran = up(drillyard, "--topology", str(drillyard.topology()), *words)
    assert ran.code == 0, ran


def reported_cause(ran: Ran) -> dict[str, Any]:
    """Return the cause that a command reported, after checking that it includes the effect on the data and a fix."""
    cause: dict[str, Any] = ran.document["error"]["cause"]
    assert cause, ran
    assert cause["text"]
    assert cause["data"]
    assert cause["mend"]
    return cause


def cause_of_up(drillyard: Shell, *words: str, timeout_s: int) -> dict[str, Any]:
    """Run `up` and return the failure cause that it reports.

    On a busy machine, `up` can time out before the fault appears. In that case, stop the cluster and retry with twice
    the timeout.
    """
    for factor in (1, 2):
        cause = reported_cause(up(drillyard, *words, "--timeout", str(factor * timeout_s)))
        if cause["name"] not in ("cpu-starved", "slow-start"):
            return cause
        print(f"after {factor * timeout_s} s: {cause['text']}")
        assert drillyard("down").code == 0
    return reported_cause(up(drillyard, *words, "--timeout", str(4 * timeout_s)))


def cause_of_verify(drillyard: Shell) -> dict[str, Any]:
    return reported_cause(drillyard("verify", "--json"))


def members(drillyard: Shell) -> dict[str, dict[str, Any]]:
    return {one["name"]: one for one in drillyard("status", "--json").document["deployment"]["members"]}


def member(drillyard: Shell, name: str) -> dict[str, Any]:
    return members(drillyard)[name]


def pid_of(drillyard: Shell, name: str) -> int:
    return int(member(drillyard, name)["pid"])


def data_dir(drillyard: Shell, name: str) -> Path:
    return drillyard.home / "deployments" / "default" / "data" / name


def signal_and_wait(drillyard: Shell, name: str, number: int) -> None:
    os.kill(pid_of(drillyard, name), number)
    until(lambda: member(drillyard, name)["state"] == "exited", f"{name} to exit")


# --- Startup failures ---


def topology(drillyard: Shell, tmp_path: Path, name: str, line: str) -> str:
    """Write a topology file with `line` added to the member `name`, and return its path."""
    path = drillyard.topology()
    path.write_text(path.read_text().replace(f'name = "{name}"\n', f'name = "{name}"\n{line}\n'))
    return str(path)


@provokes("bad-flag")
def test_bad_flag(drillyard: Shell, tmp_path: Path) -> None:
    cause = reported_cause(
        up(drillyard, "--topology", topology(drillyard, tmp_path, "tikv1", 'flags = ["--no-such=1"]'))
    )
    assert (cause["name"], cause["members"]) == ("bad-flag", ["tikv1"])
    assert "--no-such" in cause["text"]


@provokes("bad-config")
def test_bad_config(drillyard: Shell, tmp_path: Path) -> None:
    cause = reported_cause(
        up(drillyard, "--topology", topology(drillyard, tmp_path, "pd1", 'config = {"lease" = "often"}'))
    )
    assert (cause["name"], cause["members"]) == ("bad-config", ["pd1"])


@provokes("cannot-run")
def test_cannot_run(drillyard: Shell, tmp_path: Path) -> None:
    server = tmp_path / "tikv-server"
    server.write_text("#!/no/such/interpreter\n")
    server.chmod(0o755)
    cause = reported_cause(up(drillyard, "--tikv-binary", str(server)))
    assert cause["name"] == "cannot-run"


@provokes("wrong-architecture")
def test_wrong_architecture(drillyard: Shell, tmp_path: Path) -> None:
    server = tmp_path / "tikv-server"
    header = bytearray(Path(sys.executable).resolve().read_bytes()[:4096])
    header[18:20] = (0xF7, 0x00)  # set the ELF e_machine field to a foreign architecture
    server.write_bytes(header)
    server.chmod(0o755)
    assert reported_cause(up(drillyard, "--tikv-binary", str(server)))["name"] == "wrong-architecture"


@provokes("open-files")
def test_open_files(drillyard: Shell, tmp_path: Path) -> None:
    server = broken(tmp_path / "bin", Role.TIKV, FEW_FILES, only="tikv2")
    cause = cause_of_up(drillyard, "--tikv-binary", server, timeout_s=20)
    assert (cause["name"], cause["members"]) == ("open-files", ["tikv2"])


@provokes("unknown")
def test_unrecognised_exit_has_cause_unknown(drillyard: Shell, tmp_path: Path) -> None:
    how = 'print("the flux capacitor is empty"); sys.exit(7)'
    ran = up(drillyard, "--tikv-binary", broken(tmp_path / "bin", Role.TIKV, how, only="tikv1"))
    cause = reported_cause(ran)
    assert (cause["name"], cause["members"]) == ("unknown", ["tikv1"])
    assert "tikv1 exited with code 7" in cause["text"]
    assert "the flux capacitor is empty" in ran.document["error"]["log_lines"]
    assert Path(ran.document["error"]["evidence"]).is_dir()


@provokes("port-taken")
def test_port_taken_at_the_last_moment(drillyard: Shell, tmp_path: Path) -> None:
    server = broken(tmp_path / "bin", Role.TIKV, PORT_TAKEN, only="tikv1")
    cause = reported_cause(up(drillyard, "--tikv-binary", server))
    assert (cause["name"], cause["members"]) == ("port-taken", ["tikv1"])


# --- Data and disk problems ---


def cause_of_start(drillyard: Shell, name: str) -> dict[str, Any]:
    drillyard("start", name)
    return reported_cause(drillyard("verify", "--wait", "--timeout", "10", "--json"))


@provokes("data-corrupted", "newer-format")
def test_data_that_is_damaged_or_of_a_later_version(drillyard: Shell) -> None:
    bring_up(drillyard)
    assert drillyard("stop", "tikv1").code == 0
    data = data_dir(drillyard, "tikv1")
    (manifest,) = (data / "db").glob("MANIFEST-*")
    whole = manifest.read_bytes()
    manifest.write_bytes(whole[:-9] + bytes(byte ^ 0xFF for byte in whole[-9:]))
    cause = cause_of_start(drillyard, "tikv1")
    assert (cause["name"], cause["members"]) == ("data-corrupted", ["tikv1"])
    manifest.write_bytes(whole)
    identity = data / "drillyard.json"
    identity.write_text(re.sub(r'"format": \d+', '"format": 9999', identity.read_text()))
    cause = cause_of_start(drillyard, "tikv1")
    assert (cause["name"], cause["members"]) == ("newer-format", ["tikv1"])


@provokes("data-in-use")
def test_data_in_use(drillyard: Shell) -> None:
    bring_up(drillyard)
    deployed = member(drillyard, "tikv1")
    argv = Path(f"/proc/{deployed['pid']}/cmdline").read_bytes().split(b"\0")[:-1]
    assert drillyard("stop", "tikv1").code == 0
    ports = {b"addr": free_port(), b"status-addr": free_port()}
    elsewhere = [
        re.sub(rb"^--(addr|status-addr)=(.*):\d+$", lambda m: b"--%s=%s:%d" % (m[1], m[2], ports[m[1]]), a)
        for a in argv
    ]
    other = subprocess.Popen(elsewhere)
    try:
        until(lambda: socket.socket().connect_ex(("127.0.0.1", ports[b"addr"])) == 0, "the second server to listen")
        cause = cause_of_start(drillyard, "tikv1")
    finally:
        other.kill()
        other.wait()
    assert (cause["name"], cause["members"]) == ("data-in-use", ["tikv1"])


@provokes("disk-full")
def test_a_disk_that_fills_up(drillyard: Shell, tmp_path: Path) -> None:
    bring_up(drillyard, "--tikv-binary", broken(tmp_path / "bin", Role.TIKV, SMALL_DISK, only="tikv1"))
    endpoints = drillyard("connect").out.splitlines()[0].split(",")
    with tikv.RawClient(endpoints) as client:
        for number in range(400):
            client.put(b"key %d" % number, bytes(50_000))
            if member(drillyard, "tikv1")["state"] != "running":
                break
    cause = cause_of_verify(drillyard)
    assert (cause["name"], cause["members"]) == ("disk-full", ["tikv1"])


# --- Problems in running members ---


@provokes("slow-start")
def test_slow_start(drillyard: Shell, tmp_path: Path) -> None:
    server = broken(tmp_path / "bin", Role.TIKV, SLOW_START, only="tikv1")
    cause = reported_cause(up(drillyard, "--tikv-binary", server, "--timeout", "6"))
    assert (cause["name"], cause["members"]) == ("slow-start", ["tikv1"])
    assert "verify --wait" in cause["mend"]


@provokes("cpu-starved")
def test_cpu_starved(drillyard: Shell, tmp_path: Path) -> None:
    server = broken(tmp_path / "bin", Role.TIKV, STARVED, only="tikv1")
    cause = reported_cause(up(drillyard, "--tikv-binary", server, "--timeout", "8"))
    assert cause["name"] == "cpu-starved"
    assert "tikv1" in cause["members"]


@provokes("hang")
def test_hang(drillyard: Shell, tmp_path: Path) -> None:
    server = broken(tmp_path / "bin", Role.TIKV, HANG, only="tikv1")
    cause = cause_of_up(drillyard, "--tikv-binary", server, timeout_s=12)
    assert (cause["name"], cause["members"]) == ("hang", ["tikv1"])


@provokes("machine-slept")
def test_machine_slept(drillyard: Shell, tmp_path: Path) -> None:
    server = broken(tmp_path / "bin", Role.TIKV, HANG, only="tikv1")  # keeps `up` waiting
    waiting = drillyard.begin("up", "--tikv-binary", server, "--timeout", "12", "--json")
    until(lambda: drillyard("list", "--json").document["deployments"] != [], "the cluster to be created")

    def member_pids() -> list[int] | None:  # a single `status` call, because `up` could time out during several
        pids = [one["pid"] for name, one in members(drillyard).items() if name != "tikv1"]
        return pids if all(pids) else None

    def is_polling() -> bool:  # `up` can only detect a sleep after it has started polling
        return any(one.status == psutil.CONN_ESTABLISHED for one in psutil.Process(waiting.pid).net_connections("tcp"))

    pids = [waiting.pid, *until(member_pids, "all members to start")]
    until(is_polling, "`up` to start polling the cluster")
    assert waiting.poll() is None
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    time.sleep(5)
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
    out, err = waiting.communicate(timeout=60)
    cause = reported_cause(Ran(waiting.returncode, out, err))
    assert cause["name"] == "machine-slept"


@provokes("too-few-stores")
def test_too_few_stores(drillyard: Shell) -> None:
    """Start a single store with a PD configuration that asks for three replicas."""
    topology = drillyard.topology(1, 1)
    topology.write_text(f"pd-config = {{ replication = {{ max-replicas = 3 }} }}\n{topology.read_text()}")
    cause = cause_of_up(drillyard, "--topology", str(topology), timeout_s=8)
    assert cause["name"] == "too-few-stores"
    command = re.search(r"`drillyard ([^`]+)`", cause["mend"])
    assert command is not None
    assert drillyard(*command[1].split()).code == 0
    assert drillyard("verify", "--wait").code == 0


@provokes("keeper-lost")
def test_keeper_lost(drillyard: Shell) -> None:
    bring_up(drillyard)
    keeper = psutil.Process(pid_of(drillyard, "tikv1")).ppid()
    os.kill(keeper, signal.SIGKILL)
    until(lambda: member(drillyard, "tikv1")["state"] == "exited", "the members to exit")
    cause = cause_of_verify(drillyard)
    assert cause["name"] == "keeper-lost"
    assert cause["mend"] == "`drillyard up`"
    assert drillyard("up").code == 0


# The tests below share a cluster. They come last so that it does not run alongside the clusters above.


@provokes("crashed")
def test_crashed(full: Shell) -> None:
    signal_and_wait(full, "pd2", signal.SIGSEGV)
    cause = cause_of_verify(full)
    assert (cause["name"], cause["members"]) == ("crashed", ["pd2"])


@provokes("paused")
def test_stopped_by_a_signal_from_outside(full: Shell) -> None:
    os.kill(pid_of(full, "tikv0"), signal.SIGSTOP)
    assert (cause_of_verify(full)["name"], cause_of_verify(full)["members"]) == ("paused", ["tikv0"])


@provokes("port-taken")
def test_port_conflict_reports_the_owning_process(full: Shell) -> None:
    assert full("stop", "tikv1").code == 0
    host, port = member(full, "tikv1")["addresses"]["client"].split(":")
    with socket.create_server((host, int(port))):
        ran = full("start", "tikv1")
    assert ran.code == exit_codes.COULD_NOT_START
    assert f"tikv1 needs port {port}, which is in use by pid {os.getpid()}" in ran.err


@provokes("killed")
def test_external_sigterm_is_diagnosed_as_killed(full: Shell) -> None:
    signal_and_wait(full, "tikv1", signal.SIGTERM)
    cause = cause_of_verify(full)
    assert (cause["name"], cause["members"]) == ("killed", ["tikv1"])
