"""Tests for the container health check script in images that have curl, wget, both or neither."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from drillyard.model.topology import Role
from drillyard.runtimes.compose.compose_file import STORE_UP_MARKER, health_check, store_health_check

CURL, LOCALHOST, NUMERIC = "curl", "wget localhost", "wget 127.0.0.1"
PATHS = {Role.PD: ":2379/pd/api/v1/ping", Role.TIKV: ":20180/status"}


class Image:
    """A directory of fake programs that stands in for an image. The programs log their calls."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._calls = directory / "calls"
        (directory / "bin").mkdir()

    def has(self, program: str, *, localhost: int, numeric: int = 99) -> None:
        """Add a fake program that exits with code `localhost` for localhost URLs and `numeric` for other URLs."""
        path = self._directory / "bin" / program
        path.write_text(
            f'#!/bin/sh\nprintf "%s\\n" "{program} $*" >>"{self._calls}"\n'
            f'case "$*" in *//localhost:*) exit {localhost} ;; *) exit {numeric} ;; esac\n'
        )
        path.chmod(0o755)

    def check_store(self, program: str, stores: list[tuple[str, str, bool]], *, status: int = 0) -> bool:
        """True if tikv1's health check passes while pd0 is down and pd1 lists `stores` (name, state, has uptime)."""
        listed = [
            {
                "store": {"address": f"{name}:20160", "peer_address": "tikv1:20160", "state_name": state},
                "status": {"uptime": "10s"} if has_uptime else {},
            }
            for name, state, has_uptime in stores
        ]
        answer = json.dumps({"stores": listed}, indent=2)
        path = self._directory / "bin" / program
        path.write_text(
            f"#!/bin/sh\ncase \"$*\" in */status) exit {status} ;; *//pd1:*) echo '{answer}' ;; *) exit 7 ;; esac\n"
        )
        path.chmod(0o755)
        for tool in ("grep", "tr", "touch"):
            if not path.with_name(tool).exists():
                path.with_name(tool).symlink_to(str(shutil.which(tool)))
        script = store_health_check("tikv1:20160", ["pd0:2379", "pd1:2379", "pd2:2379"])
        return self._run(script.replace(STORE_UP_MARKER, str(self._directory / "was-up"))) == 0

    def check(self, role: Role) -> int:
        """Run the health check and return its exit code."""
        return self._run(health_check(role))

    def _run(self, script: str) -> int:
        shell = ["/bin/sh", "-c", script]
        ran = subprocess.run(shell, env={"PATH": str(self._directory / "bin")}, capture_output=True, check=False)
        return ran.returncode

    @property
    def calls(self) -> list[list[str]]:
        return [line.split() for line in self._calls.read_text().splitlines()] if self._calls.exists() else []


@pytest.fixture
def image(tmp_path: Path) -> Image:
    return Image(tmp_path)


def label_calls(calls: list[list[str]]) -> list[str]:
    """Label each call with its program and, for wget, its target host."""
    return [CURL if call[0] == "curl" else LOCALHOST if "//localhost:" in call[-1] else NUMERIC for call in calls]


CASES: list[tuple[str, dict[str, tuple[int, int]], bool, list[str]]] = [
    ("curl passes", {"curl": (0, 99)}, True, [CURL]),
    ("curl fails on an HTTP error", {"curl": (22, 99)}, False, [CURL]),
    ("both, curl passes", {"curl": (0, 99), "wget": (1, 1)}, True, [CURL]),
    ("both, curl fails: no fallback to wget", {"curl": (7, 99), "wget": (0, 0)}, False, [CURL]),
    ("wget passes on localhost", {"wget": (0, 99)}, True, [LOCALHOST]),
    ("wget reaches only 127.0.0.1", {"wget": (1, 0)}, True, [LOCALHOST, NUMERIC]),
    ("wget reaches neither", {"wget": (1, 8)}, False, [LOCALHOST, NUMERIC]),
    ("an image with neither", {}, False, []),
]


@pytest.mark.parametrize("role", list(Role))
@pytest.mark.parametrize(("programs", "passes", "asked"), [case[1:] for case in CASES], ids=[case[0] for case in CASES])
def test_health_check_uses_available_program(
    image: Image, role: Role, programs: dict[str, tuple[int, int]], passes: bool, asked: list[str]
) -> None:
    for program, (localhost, numeric) in programs.items():
        image.has(program, localhost=localhost, numeric=numeric)
    assert (image.check(role) == 0) == passes
    assert label_calls(image.calls) == asked
    assert all(call[-1].endswith(PATHS[role]) for call in image.calls)


def test_curl_has_timeout_and_fails_on_http_error(image: Image) -> None:
    image.has("curl", localhost=0)
    image.check(Role.PD)
    assert image.calls[0][:-1] == ["curl", "-fsS", "-m", "2", "-o", "/dev/null"]


def test_wget_has_timeout_and_discards_response(image: Image) -> None:
    image.has("wget", localhost=1, numeric=1)
    image.check(Role.TIKV)
    assert [call[:-1] for call in image.calls] == [["wget", "-q", "-T", "1", "-O", "/dev/null"]] * 2, (
        "both attempts must fit within the health check timeout"
    )


@pytest.mark.parametrize("program", ["curl", "wget"])
def test_a_store_passes_once_pd_lists_it_as_up_in_this_run(image: Image, program: str) -> None:
    other = ("tikv2", "Up", True)
    assert not image.check_store(program, [other])
    assert not image.check_store(program, [other, ("tikv1", "Down", False), other])
    assert not image.check_store(program, [("tikv1", "Disconnected", True), other])
    assert not image.check_store(program, [("tikv1", "Up", False), other]), "the heartbeat is from the previous run"
    assert image.check_store(program, [("tikv1", "Offline", True), ("tikv1", "Up", True)])
    assert image.check_store(program, []), "PD is not queried after the first success"
    assert not image.check_store(program, [("tikv1", "Up", True)], status=22)
