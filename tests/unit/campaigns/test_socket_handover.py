"""A trial's socket stays open until the fork server has received it, because macOS can destroy it in transit."""

import asyncio
import os
import socket
import stat
import subprocess
from types import SimpleNamespace

import pytest

from drillyard.campaigns import fork_server, process
from tests.support.waiting import until_async


@pytest.fixture
def server(monkeypatch):
    """Yield a fake fork server. Its `sent` list holds the sender's numbers for the descriptors passed to it."""
    fake, send_fds = SimpleNamespace(sent=[], poll=lambda: None), socket.send_fds

    def start(argv, stdin, **_):
        fake.requests = socket.socket(fileno=os.dup(stdin))
        return fake

    def send(sender, data, descriptors):
        send_fds(sender, data, descriptors)
        fake.sent += descriptors

    monkeypatch.setattr(subprocess, "Popen", start)
    monkeypatch.setattr(socket, "send_fds", send)
    monkeypatch.setattr(process, "_server", process._ForkServer())
    yield fake
    fake.requests.close()
    process._server._requests.close()


async def run_trial():
    async with process.start_trial_process({}) as trial:
        return await trial.wait_for_files()


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_socket_stays_open_until_it_is_received(server, is_cancelled):
    async def scenario():
        trial = asyncio.create_task(run_trial())
        await until_async(lambda: server.sent)
        if is_cancelled:
            trial.cancel()
        await asyncio.wait([trial], timeout=0.05)
        try:
            is_open = stat.S_ISSOCK(os.fstat(server.sent[0]).st_mode)
        except OSError:
            is_open = False
        connection, errors = fork_server._receive_descriptors(server.requests)
        os.write(connection, b'{"files": {"a": "b"}}\n{"exit": 0}\n')
        await asyncio.wait([trial])
        os.close(connection)
        os.close(errors)
        assert is_open
        assert trial.cancelled() if is_cancelled else trial.result() == {"a": "b"}

    asyncio.run(scenario())


def test_a_server_that_exits_before_receiving_loses_the_trial(server):
    async def scenario():
        trial = asyncio.create_task(run_trial())
        await until_async(lambda: server.sent)
        server.requests.close()
        with pytest.raises(process.TrialLost, match="without a result"):
            await trial

    asyncio.run(scenario())


def test_the_server_stops_when_its_caller_exits_before_the_receipt():
    caller, requests = socket.socketpair()
    with requests:
        with caller:
            requests.sendall(b".")  # an unread receipt turns the close into a reset
        assert fork_server._receive_descriptors(requests) == []
