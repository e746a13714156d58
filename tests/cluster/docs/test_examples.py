"""Runs the documentation's examples that need only Python. tests/support/doc_examples.py explains the markers."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.doc_examples import Example, clear_up, examples


@pytest.mark.timeout(300)
@pytest.mark.parametrize("example", examples(lane="processes"), ids=str)
def test_example_does_what_it_says(example: Example, tmp_path: Path) -> None:
    environment = {**os.environ, "DRILLYARD_HOME": str(tmp_path / "home")}
    try:
        example.run(environment)
    finally:
        clear_up(environment)


def test_documents_have_examples() -> None:
    for lane in ("processes", "containers"):
        assert any(str(example).startswith("README.md:") for example in examples(lane=lane))
