"""Find the uses of state keys in the source."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src" / "drillyard"
TABLE = PACKAGE / "model" / "state" / "keys.py"
# The code that can see a trial's state, or declares how it changes.
DIRECTORIES = (*(PACKAGE / name for name in ("actions", "drills", "model", "operators", "practice")), ROOT / "tools")


def sources() -> Iterator[tuple[Path, ast.Module]]:
    for path in sorted(path for directory in DIRECTORIES for path in directory.rglob("*.py")):
        yield path, ast.parse(path.read_text(encoding="utf-8"))
