"""Runs the documentation's examples that need Go, Java, Rust or JuiceFS."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from real_pd import BUILT

from tests.support.doc_examples import Example, clear_up, examples

# The examples use the same compiler settings as scripts/build-client-*, so that they can reuse its build caches.
WITH_GO_SETTINGS = ("sh", "-c", '. scripts/go-settings && GOFLAGS="$GOFLAGS -trimpath" && exec "$@"', "sh")
CARGO_SETTINGS = {
    "CARGO_TARGET_DIR": os.environ.get("CARGO_TARGET_DIR") or str(BUILT / "rust-target"),
    "CARGO_PROFILE_DEV_DEBUG": "false",
    "CARGO_PROFILE_DEV_INCREMENTAL": "false",
    "CARGO_PROFILE_DEV_STRIP": "true",
}


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("example", examples(lane="clients"), ids=str)
def test_example_does_what_it_says(example: Example, tmp_path: Path) -> None:
    environment = {
        **os.environ,
        **CARGO_SETTINGS,
        "PATH": os.pathsep.join([str(BUILT), os.environ["PATH"], str(Path.home() / ".cargo" / "bin")]),
        "DRILLYARD_HOME": str(tmp_path / "home"),
    }
    try:
        example.run(environment, WITH_GO_SETTINGS, timeout_s=600)
    finally:
        clear_up(environment)


def test_the_client_guide_has_examples() -> None:
    assert any("connect-clients.md" in str(example) for example in examples(lane="clients"))
