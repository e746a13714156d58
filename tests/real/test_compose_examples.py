"""Runs the documentation's examples that need Docker, on locally built images."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from compose_subject import REAL_PD, remove_project

from tests.support.doc_examples import Example, clear_up, examples


@pytest.fixture
def inside(tmp_path: Path) -> list[str]:
    """A command prefix that gives the example a private /etc/hosts, which it may modify."""
    hosts = tmp_path / "hosts"
    hosts.write_text(Path("/etc/hosts").read_text())
    return ["unshare", "--mount", "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$@"', "sh"]


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Selects the locally built images, the checkout's Python, and a `sudo` that only runs its arguments."""
    tools = tmp_path / "tools"
    tools.mkdir()
    (tools / "sudo").write_text('#!/bin/sh\nexec "$@"\n')
    (tools / "sudo").chmod(0o755)
    made = {
        **os.environ,
        "PATH": f"{tools}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "DRILLYARD_HOME": str(tmp_path / "home"),
        "PD_IMAGE": REAL_PD.pd or "",
        "TIKV_IMAGE": REAL_PD.tikv or "",
    }
    yield made
    clear_up(made)
    for project in ("tikv", "drillyard-default"):
        remove_project(project)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("example", examples(lane="containers"), ids=str)
def test_example_does_what_it_says(example: Example, environment: dict[str, str], inside: list[str]) -> None:
    example.run(environment, inside)
