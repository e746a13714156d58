"""Tests that the `drillyard web` dashboard tracks changes to its cluster."""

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


def wait_for_state(address: str, predicate: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    """Read the dashboard's event stream and return the first state that satisfies the predicate."""
    deadline = time.monotonic() + PATIENCE_S
    with urllib.request.urlopen(f"{address}events", timeout=PATIENCE_S) as events:
        state: dict[str, Any] = {}
        for line in events:
            if line.startswith(b"data: "):
                state |= json.loads(line.removeprefix(b"data: "))
                if state["at"] and predicate(state):
                    return state
            assert time.monotonic() < deadline, state
    raise AssertionError("the event stream closed before the expected state arrived")


def names(state: dict[str, Any]) -> list[str]:
    return [member["name"] for member in state["members"]]


def test_a_port_that_is_taken_is_refused(small: Shell) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ran = small("web", "--port", str(port))
    assert ran.code == exit_codes.COULD_NOT_START
    assert f"port {port} is in use by pid" in ran.err


def test_dashboard_tracks_cluster_changes(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    with drillyard.begin("web", "--policy", "look") as serving:
        try:
            assert serving.stdout is not None
            address = serving.stdout.readline().removeprefix("dashboard: ").strip()
            state = wait_for_state(address, lambda state: state["head"]["tone"] == "good")
            assert names(state) == ["pd0", "tikv0"]
            assert {tuple(member["can"]) for member in state["members"]} == {()}, (
                "a read-only dashboard should offer no actions"
            )

            drillyard("load", "--rate", "20", "--keys", "10", "--duration", "3")
            assert wait_for_state(address, lambda state: sum(second[1] for second in state["load"]))

            drillyard("stop", "tikv0")
            head = wait_for_state(address, lambda state: state["head"]["tone"] == "bad")["head"]
            assert head["members"] == ["tikv0"]
            assert "drillyard start tikv0" in head["fix"]
            drillyard("start", "tikv0")

            assert drillyard("scale", "--tikv", "2").code == exit_codes.OK
            state = wait_for_state(address, lambda state: len(state["members"]) == 3 and "last" in state["head"])
            assert names(state) == ["pd0", "tikv0", "tikv1"]
            assert "tikv0" in state["head"]["last"]["text"], "the last incident should still be shown after scaling"

            serving.send_signal(signal.SIGTERM)
            assert serving.wait(PATIENCE_S) == exit_codes.TERMINATED
        finally:
            serving.kill()
