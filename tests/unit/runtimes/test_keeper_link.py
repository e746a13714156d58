"""Tests for keeper request timeouts, including when the client process is suspended while it waits."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

from drillyard.errors import KeeperFailed
from drillyard.runtimes.local import keeper_client
from drillyard.runtimes.local.sockets import keeper_socket

TIMEOUT_S = 0.2


async def request_status(directory: Path, *, answers: bool, pause_s: float = 0.0) -> dict[str, object]:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        if answers:
            writer.write(b'{"ok": true}\n')
            await writer.drain()
            time.sleep(pause_s)  # noqa: ASYNC251 - nothing runs here, as after SIGSTOP
        await reader.read()
        writer.close()

    socket = keeper_socket(directory)  # on macOS, tmp_path is too long for a socket's path
    try:
        async with await asyncio.start_unix_server(serve, socket):
            return await keeper_client.send_request(socket, "status", timeout_s=TIMEOUT_S)
    finally:
        socket.unlink(missing_ok=True)


def test_response_received_while_suspended_is_accepted(tmp_path: Path) -> None:
    answer = asyncio.run(request_status(tmp_path, answers=True, pause_s=2 * TIMEOUT_S))
    assert answer == {"ok": True}


def test_a_keeper_that_does_not_answer_is_reported(tmp_path: Path) -> None:
    with pytest.raises(KeeperFailed, match="is not responding"):
        asyncio.run(request_status(tmp_path, answers=False))
