"""Runs examples/train_grpo.py with TRL and an installed wheel. It downloads torch and a small model."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

ROOT = Path(__file__).parents[2]
GROUP = re.compile(r"^step \d+: rewards (.*)\n((?:  seed .*\n)+)", re.MULTILINE)
LARGEST_CHANGE = """
import torch
from safetensors.torch import load_file

before, after = load_file("warm-up/model.safetensors"), load_file("grpo/model.safetensors")
print(torch.stack([(after[name] - before[name]).abs().max() for name in before]).max().item())
"""


def run(folder: Path, *command: str | Path) -> str:
    return subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_grpo_calls_tools_and_changes_the_weights(tmp_path: Path) -> None:
    python = Path(run(ROOT, ROOT / "scripts/harness", "trl").strip()) / "bin/python"
    output = run(tmp_path, python, ROOT / "examples/train_grpo.py", ".")
    print(output)

    groups = [(json.loads(rewards), episodes) for rewards, episodes in GROUP.findall(output)]
    assert len(groups) == 3
    for _, episodes in groups:
        (seed,) = set(re.findall(r"seed (\d+):", episodes))
        assert int(seed) < 1_000_000
        assert re.search(r"pages\(\d+\) host\(tikv\d\)", episodes)  # the calls that the environment received
    graded = [set(rewards) - {None} for rewards, _ in groups]
    assert any(len(rewards) > 1 and max(rewards) > 0 for rewards in graded)

    largest_change = float(run(tmp_path, python, "-c", LARGEST_CHANGE))
    print(f"GRPO changed a weight by up to {largest_change}")
    assert 0 < largest_change < 0.01
