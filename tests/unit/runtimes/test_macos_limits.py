"""The local runtime with the limits of macOS: small socket buffers, and a hard file limit that only seems infinite."""

import json
import resource
import socket
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace

import pytest

from drillyard.errors import StartRefused
from drillyard.runtimes import journal
from drillyard.runtimes.local import connections, file_limits
from drillyard.runtimes.local.keeper import Keeper
from tests.support.http_servers import LoopbackServer, ThreadingLoopbackServer


class SmallBuffers(socket.socket):
    def accept(self):
        connection, address = super().accept()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        return connection, address


@pytest.mark.parametrize("is_stopped_at_once", [False, True])
def test_the_keeper_sends_answers_larger_than_the_socket_buffer(tmp_path, is_stopped_at_once):
    keeper = Keeper({"members": [], "guard": ""}, journal.Journal(tmp_path / "journal"), 0, None)
    keeper.state.runs = {f"tikv{number}": journal.new_run_record() for number in range(1000)}
    status, stop = b'{"id": 1, "do": "status"}\n', b'{"id": 2, "do": "stop-all"}\n'
    wakeups, writer = socket.socketpair()
    with (
        tempfile.TemporaryDirectory() as folder,  # Unix socket paths must be short
        SmallBuffers(socket.AF_UNIX) as listener,
        socket.socket(socket.AF_UNIX) as client,
        client.makefile("rb") as answers,
        keeper.selector,
        wakeups,
        writer,
    ):
        listener.bind(f"{folder}/s")
        listener.listen()
        serving = threading.Thread(target=keeper.serve, args=(listener, wakeups), daemon=True)
        serving.start()
        client.settimeout(20)
        client.connect(f"{folder}/s")
        client.sendall(status + stop if is_stopped_at_once else status)
        assert len(json.loads(answers.readline())["runs"]) == 1000
        if not is_stopped_at_once:
            client.sendall(stop)
        assert json.loads(answers.readline())["ok"]
        serving.join()
        keeper.clients[0].socket.close()


def test_a_client_that_never_reads_is_dropped():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        client = connections.KeeperConnection(ours)
        client.send({"event": "x" * (connections.UNSENT_LIMIT // 2)})
        assert client.is_open
        client.send({"event": "x" * connections.UNSENT_LIMIT * 2})
        assert not client.is_open


def test_an_infinite_hard_limit_is_tried_before_a_real_store_starts(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    config = tmp_path / "tikv.toml"
    plan = SimpleNamespace(name="default", is_real_store=lambda _: True, config_path=lambda _: config)
    members = [SimpleNamespace(name="tikv0")]
    config.write_text("")
    monkeypatch.setattr(file_limits, "open_files_needed", lambda _: 100)
    file_limits.check(plan, members, keeper_pid=1)
    monkeypatch.setattr(file_limits, "_can_raise_limit", lambda limit, needed: False)
    with pytest.raises(StartRefused, match="tikv0 needs 100 open files, but the system limit is lower") as refused:
        file_limits.check(plan, members)
    assert "kern.maxfilesperproc" in refused.value.fix


@pytest.mark.parametrize("server", [LoopbackServer, ThreadingLoopbackServer])
def test_the_http_servers_of_the_tests_do_not_look_up_their_name(monkeypatch, server):
    monkeypatch.delattr(socket, "getfqdn")
    with server(BaseHTTPRequestHandler) as bound:
        assert bound.server_port
