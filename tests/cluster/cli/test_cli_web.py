"""`web` by the command line: its page follows the cluster, whatever is done to it."""

from __future__ import annotations

import json
import signal
import socket
import time
import urllib.request
from collections.abc import Callable
from typing import Any

from drillyard.cli import exit_codes
from tests.support.shell import PATIENCE_S, Shell


def state_when(address: str, is_so: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    """The first state of the page in which that is so."""
    deadline = time.monotonic() + PATIENCE_S
    with urllib.request.urlopen(f"{address}events", timeout=PATIENCE_S) as events:
        state: dict[str, Any] = {}
        for line in events:
            if line.startswith(b"data: "):
                state |= json.loads(line.removeprefix(b"data: "))
                if state["at"] and is_so(state):
                    return state
            assert time.monotonic() < deadline, state
    raise AssertionError("the events have ended")


def names(state: dict[str, Any]) -> list[str]:
    return [member["name"] for member in state["members"]]


def test_a_port_that_is_taken_is_refused(small: Shell) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ran = small("web", "--port", str(port))
    assert ran.code == exit_codes.COULD_NOT_START
    assert f"port {port} is taken by pid" in ran.err


def test_the_page_follows_its_cluster(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    with drillyard.begin("web", "--policy", "look") as serving:
        try:
            assert serving.stdout is not None
            address = serving.stdout.readline().removeprefix("dashboard: ").strip()
            state = state_when(address, lambda state: state["head"]["tone"] == "good")
            assert names(state) == ["pd0", "tikv0"]
            assert {tuple(member["can"]) for member in state["members"]} == {()}, "it is for looking"

            drillyard("load", "--rate", "20", "--keys", "10", "--duration", "3")
            assert state_when(address, lambda state: sum(second[1] for second in state["load"]))

            drillyard("stop", "tikv0")
            head = state_when(address, lambda state: state["head"]["tone"] == "bad")["head"]
            assert head["members"] == ["tikv0"]
            assert "drillyard start tikv0" in head["fix"]
            drillyard("start", "tikv0")

            assert drillyard("scale", "--tikv", "2").code == exit_codes.OK
            state = state_when(address, lambda state: len(state["members"]) == 3 and "last" in state["head"])
            assert names(state) == ["pd0", "tikv0", "tikv1"]
            assert "tikv0" in state["head"]["last"]["text"], "what happened before is still known"

            serving.send_signal(signal.SIGTERM)
            assert serving.wait(PATIENCE_S) == exit_codes.TERMINATED
        finally:
            serving.kill()
