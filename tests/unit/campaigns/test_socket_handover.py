"""A trial's socket stays open until the fork server has received it, because macOS can destroy it in transit."""

import os
import socket
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from types import SimpleNamespace

import pytest

from drillyard.campaigns import fork_server, process
from tests.support.waiting import until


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


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_socket_stays_open_until_it_is_received(server, is_cancelled):
    with ThreadPoolExecutor(1) as pool:
        trial = pool.submit(process.run_cancellable_attempt, {}, lambda: not (is_cancelled and server.sent))
        until(lambda: server.sent)
        wait([trial], timeout=0.05)
        try:
            is_open = stat.S_ISSOCK(os.fstat(server.sent[0]).st_mode)
        except OSError:
            is_open = False
        connection, errors = fork_server._receive_descriptors(server.requests)
        os.write(connection, b'{"files": {"a": "b"}}\n{"exit": 0}\n')
        assert trial.result() == ({} if is_cancelled else {"a": "b"})
    os.close(connection)
    os.close(errors)
    assert is_open


def test_a_server_that_exits_before_receiving_loses_the_trial(server):
    with ThreadPoolExecutor(1) as pool:
        trial = pool.submit(process.run_cancellable_attempt, {}, lambda: True)
        until(lambda: server.sent)
        server.requests.close()
        with pytest.raises(process.TrialLost, match="without a result"):
            trial.result()


def test_the_server_stops_when_its_caller_exits_before_the_receipt():
    caller, requests = socket.socketpair()
    with requests:
        with caller:
            requests.sendall(b".")  # an unread receipt turns the close into a reset
        assert fork_server._receive_descriptors(requests) == []


def test_an_oversized_result_loses_the_trial_and_its_process_is_awaited(server, monkeypatch):
    monkeypatch.setattr(process, "MAX_RESULT_BYTES", 100)

    with ThreadPoolExecutor(1) as pool:
        trial = pool.submit(process.run_cancellable_attempt, {}, lambda: True)
        until(lambda: server.sent)
        connection, errors = fork_server._receive_descriptors(server.requests)
        os.write(connection, b'{"files": {"a": "' + b"x" * 1000)
        until(lambda: not os.read(connection, 1000))  # the trial has been cancelled
        os.write(connection, b'"}}\n')
        assert not trial.done()
        os.write(connection, b'{"exit": 0}\n')
        with pytest.raises(process.ResultTooLarge):
            trial.result()
    os.close(connection)
    os.close(errors)
