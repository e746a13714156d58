"""Checks the recorded responses, which are the emulator's reference, against a real TiKV 8.1.0."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from drillyard.emulator.version import EMULATED_VERSION
from tests.support.recordings import SETS, load
from tests.support.replaying import replay


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", SETS)
def test_a_real_tikv_gives_the_recorded_answers(name: str, real_tikv: Path, tmp_path: Path) -> None:
    version = subprocess.run([real_tikv, "--version"], capture_output=True, text=True, check=True, timeout=60).stdout
    if EMULATED_VERSION not in version.split():
        pytest.skip(f"the responses were recorded with TiKV {EMULATED_VERSION}")
    found = replay(*load(name), tmp_path, tikv_binary=str(real_tikv))
    assert not found, "\n".join(map(str, found))
