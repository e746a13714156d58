"""A plain `pip install` into a fresh environment is enough for the examples in the README."""

from __future__ import annotations

from pathlib import Path

import pytest
from environment import ROOT, Environment


@pytest.mark.timeout(300)
def test_a_cluster_comes_up_after_pip_install_alone(tmp_path: Path) -> None:
    new = Environment(tmp_path)
    new.pip("install", "--quiet", ROOT)
    try:
        assert "all 6 health checks pass" in new.run(new.bin / "drillyard", "up")
    finally:
        down = new.run(new.bin / "drillyard", "down", "--delete-data")
    assert "7 processes exited, 12 ports freed" in down
    # The README's other examples, in a folder outside the checkout.
    (tmp_path / "agent.py").write_text(new.run(new.bin / "drillyard", "render", "agent"))
    trial = "drill", "run", "store-lost", "--runtime", "virtual", "--seed", "1"
    assert "safety: passed" in new.run(new.bin / "drillyard", *trial, "--operator", f"exec:{new.bin}/python agent.py")
    assert "services:" in new.run(new.bin / "drillyard", "render", "compose")
    new.run(new.bin / "python", "-c", "import drillyard.web.dashboard, drillyard.web.practice")
