"""Tests of `--tikv-binary` with an emulated store that imitates real TiKV's startup checks and shutdown."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from drillyard.cli import exit_codes
from tests.support.shell import Shell

TOO_MANY = 1_073_741_500  # twice this value exceeds Linux's maximum open-file limit, even for root


@pytest.fixture
def yard(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path / "home")
    yield shell
    shell("down", "--delete-data")


@pytest.fixture
def strict(tmp_path: Path) -> str:
    server = tmp_path / "tikv-server"
    server.write_text(f'#!/bin/sh\nulimit -n 4096\nexec "{sys.executable}" -m drillyard.emulator.tikv.strict "$@"\n')
    server.chmod(0o755)
    return str(server)


def test_strict_store_starts_with_defaults_and_stops_gracefully(yard: Shell, strict: str) -> None:
    up = yard("up", "--pd", "1", "--tikv", "1", "--tikv-binary", strict)
    assert up.code == exit_codes.OK, up
    config = yard.home / "deployments" / "default" / "config" / "tikv0.toml"
    config.write_text(config.read_text().replace("max-open-files = 256", f"max-open-files = {TOO_MANY}"))
    refused = yard("restart", "tikv0")
    assert refused.code == exit_codes.COULD_NOT_START, refused
    down = yard("down", "--json").document["down"]
    assert (sorted(down["stopped"]), down["killed"]) == (["pd0", "tikv0"], [])


def test_low_open_file_limit_is_rejected_before_startup(yard: Shell, strict: str, tmp_path: Path) -> None:
    topology = tmp_path / "topology.toml"
    topology.write_text(f"[tikv-config]\nrocksdb.max-open-files = {TOO_MANY}\n")
    refused = yard("up", "--topology", str(topology), "--tikv-binary", strict)
    assert refused.code == exit_codes.COULD_NOT_START, refused
    assert f"tikv0 needs {1000 + 2 * TOO_MANY + 256} open files" in refused.err
    assert not list(yard.home.glob("deployments/default/logs/*"))
