"""Run an earlier release of Drillyard in turns with the current code, as a baseline that shares the machine's noise."""

from __future__ import annotations

import compileall
import io
import os
import subprocess
import zipfile
from pathlib import Path

from bench.figures import Results

COMMIT, LATEST_COMMIT = "3817b689", "edf29900"
ROOT = Path(__file__).parents[1]

Variables = dict[str, str]


def unpack(folder: Path, results: Results, commit: str = COMMIT) -> Variables | None:
    """Extract the release into `folder`, and return the environment variables that make Python import it.

    If the commit is not available, as in a shallow clone, mark the comparison as skipped and return None.
    """
    command = ["git", "-C", str(ROOT), "archive", "--format=zip", commit, "src"]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        results.mark_missing(f"the comparison with {commit}", f"it needs a Git clone that has commit {commit}")
        return None
    with zipfile.ZipFile(io.BytesIO(archive)) as files:
        files.extractall(folder / commit)
    source = folder / commit / "src"
    for tree in (source, ROOT / "src"):
        compileall.compile_dir(tree, quiet=1)  # so that neither version pays for compiling
    return os.environ | {"PYTHONPATH": str(source)}
