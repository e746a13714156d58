"""Report a drill file's errors together, and its warnings, each with its line number."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from drillyard.drills.spec.drill import BadDrill
from drillyard.inputs.tables import Problems, TooManyProblems
from drillyard.inputs.toml_lines import TomlLines

FIX_HINT = "compare the file with a working drill (`drillyard drill show DRILL`)"
MAX_ERROR_CHARS = 400
_SHOWN_WARNINGS: dict[Any, Any] = {}  # a command loads a drill many times, but should warn only once


@contextmanager
def collecting_errors(source: str, text: str) -> Iterator[Problems]:
    """Raise `BadDrill` after the block if it found any problems in the TOML document `text`."""
    problems, more = Problems(), ""
    try:
        yield problems
    except TooManyProblems:
        more = "more than "
    if not problems.by_path and not problems.warnings:
        return
    lines = TomlLines(text)
    for path, warning in problems.warnings.items():
        warnings.warn_explicit(warning, UserWarning, source, lines.line_of(path), __name__, _SHOWN_WARNINGS)
    if not problems.by_path:
        return
    located = sorted((lines.line_of(path), problem) for path, problem in problems.by_path.items())
    errors = [f"line {line}: {problem[:MAX_ERROR_CHARS]}" for line, problem in located]
    heading = [f"{more}{len(errors)} errors"] if len(errors) > 1 else []
    raise BadDrill(f"{source}: " + "\n  ".join([*heading, *errors]), FIX_HINT)
