"""Tests the fsync delay of a relay, with a small program in place of the real server."""

import asyncio
import contextlib
import select
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from drillyard.clients.calls import CallFailed
from drillyard.emulator.host.sync_filter import FilterUnavailable, find_architecture
from drillyard.errors import RuntimeRefusal
from drillyard.faults.fault import Fault, FaultRefused
from drillyard.faults.kinds import KINDS
from drillyard.model.member import REAL
from drillyard.runtimes.local import controls
from drillyard.runtimes.local.disks import LocalDiskControl
from drillyard.runtimes.local.spawn import RELAY_MODULE
from drillyard.system.processes import IS_LINUX
from drillyard.wire.controls import SYNCS
from tests.support.ports import free_port
from tests.support.waiting import until

HOUR_MS = 3_600_000
MEMBER = SimpleNamespace(name="tikv0", kind=REAL, running=True, paused=False, pid=1, identity="")
# Makes each call that is named on stdin in a new thread, and prints how long it took.
SERVER = """
import os, sys, tempfile, threading, time
def call(name):
    began = time.monotonic()
    getattr(os, name)(file.fileno())
    print(time.monotonic() - began, flush=True)
file = tempfile.TemporaryFile()
for line in sys.stdin:
    threading.Thread(target=call, args=(line.strip(),)).start()
"""
# The kernel allows a process only one listener, so a second filter is rejected as it would be in some sandboxes.
SANDBOX = """
import os, sys
from drillyard.emulator.host import sync_filter
os.set_inheritable(sync_filter.install(), True)
os.execv(sys.argv[1], sys.argv[1:])
"""
needs_linux = pytest.mark.skipif(not IS_LINUX, reason="seccomp is a feature of Linux")


class RelayedServer:
    def __init__(self, process, directory):
        self.process = process
        self.directory = directory
        self.disks = LocalDiskControl(directory)

    def is_relay_ready(self):
        with contextlib.suppress(CallFailed):
            return asyncio.run(controls.call_relay(self.directory, MEMBER, {SYNCS: None}))

    def delay(self, delay_ms):
        return asyncio.run(self.disks.delay_syncs(MEMBER, delay_ms))

    def begin(self, call="fsync"):
        self.process.stdin.write(f"{call}\n".encode())

    def has_finished(self, timeout_s=0.0):
        return bool(select.select([self.process.stdout], [], [], timeout_s)[0])

    def seconds_taken(self):
        assert self.has_finished(30)
        return float(self.process.stdout.readline())


@pytest.fixture
def start(monkeypatch):
    def start_server(*wrapper):
        relay = (sys.executable, "-m", RELAY_MODULE, str(socket), "127.0.0.1", "127.0.0.2", str(free_port()))
        command = (*wrapper, *relay, sys.executable, "-I", "-S", "-c", SERVER)
        process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        )
        stack.callback(process.kill)
        server = RelayedServer(process, socket.parent)
        until(server.is_relay_ready, "the relay")
        return server

    with contextlib.ExitStack() as stack:
        socket = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "relay"
        monkeypatch.setattr(controls, "relay_socket", lambda directory, member: socket)
        yield start_server


@needs_linux
def test_both_calls_are_delayed_in_new_threads_and_the_delay_is_measured(start):
    server = start()
    assert asyncio.run(server.disks.sync_delay_obstacle(MEMBER)) == ""
    until(lambda: server.delay(100) >= 100, "the relay's own fsync")
    for call in ("fsync", "fdatasync"):
        server.begin(call)
        assert server.seconds_taken() >= 0.1


@needs_linux
def test_a_hung_disk_blocks_only_syncs_until_it_is_healed_or_the_delay_expires(start, monkeypatch):
    server = start()
    server.delay(HOUR_MS)
    server.begin("fstat")
    server.seconds_taken()
    server.begin()
    assert not server.has_finished(0.1)
    assert asyncio.run(server.disks.remove_sync_delay(MEMBER))
    server.seconds_taken()

    monkeypatch.setattr(controls, "TTL_S", 0.2)
    server.delay(HOUR_MS)
    server.begin()
    server.seconds_taken()


@needs_linux
def test_a_stuttering_server_finishes_its_sync_and_a_hung_one_can_be_killed(start):
    def stutter_once():
        server.process.send_signal(signal.SIGSTOP)
        time.sleep(0.02)
        server.process.send_signal(signal.SIGCONT)
        server.delay(200)
        return server.has_finished()

    server = start()
    server.delay(200)
    server.begin()
    until(stutter_once, "the fsync")
    assert server.seconds_taken() >= 0.2

    server.delay(HOUR_MS)
    server.begin()
    assert not server.has_finished(0.1)
    server.process.kill()
    assert server.process.wait(30) == -signal.SIGKILL
    until(lambda: not any(server.directory.iterdir()), "the relay to exit")


@needs_linux
def test_a_rejected_filter_refuses_the_fault_with_the_reason_and_the_fix(start):
    server = start(sys.executable, "-c", SANDBOX)
    cluster = SimpleNamespace(member=lambda name: MEMBER, disk_control=server.disks)
    with pytest.raises(FaultRefused) as refused:
        asyncio.run(KINDS["slow-disk"].plan(cluster, Fault("slow-disk", "tikv0")))
    assert refused.value.problem.startswith(
        "the disk of tikv0 cannot be slowed: the kernel rejected the seccomp filter"
    )
    assert "use emulated members" in refused.value.fix
    with pytest.raises(RuntimeRefusal, match="rejected the seccomp filter"):
        server.delay(100)
    assert asyncio.run(server.disks.remove_sync_delay(MEMBER))


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        (("Darwin", "24.1.0", "arm64"), "this host runs Darwin 24.1.0"),
        (("Linux", "5.4.0-216-generic", "x86_64"), "this host runs Linux 5.4.0-216-generic"),
        (("Linux", "6.8.0", "riscv64"), "this host's processor is riscv64"),
    ],
)
def test_unsupported_hosts_are_named(host, reason):
    with pytest.raises(FilterUnavailable, match=reason):
        find_architecture(*host)


def test_kernel_releases_are_compared_as_numbers():
    assert find_architecture("Linux", "5.15.0-1-aws", "aarch64").fsync == 82
    assert find_architecture("Linux", "5.5", "x86_64").fsync == 74
