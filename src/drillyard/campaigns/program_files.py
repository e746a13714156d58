"""Hashes an operator's program files, so that results from different versions of the program are not mixed."""

from __future__ import annotations

from hashlib import file_digest
from pathlib import Path

from drillyard.campaigns.records import PlannedOperator
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.operators.external.program import split_command
from drillyard.operators.external.scripts import check_script, find_script
from drillyard.operators.registry import EXEC_PREFIX

SCRIPT_SUFFIXES = (".py", ".sh", ".js", ".mjs", ".ts", ".rb", ".pl", ".jar")


def hash_program_files(run: str, directory: Path) -> tuple[tuple[str, str], ...]:
    """Return (path, hash) for each script on an operator's command line.

    If the command names no script but gives its executable as a path, the executable is hashed instead. Other
    arguments are not hashed, because they may be output files. Raises Misuse if the command runs an interpreter on a
    missing script.
    """
    words = split_command(run.removeprefix(EXEC_PREFIX)) if run.startswith(EXEC_PREFIX) else []
    if script := find_script(words):
        check_script(script, directory, "use a path relative to the campaign file's folder")
    scripts = [word for word in words if word.endswith(SCRIPT_SUFFIXES)]
    found = ((word, _hash_file(directory / word)) for word in scripts or [one for one in words[:1] if "/" in one])
    return tuple((word, hash_) for word, hash_ in found if hash_)


def check_program_files(operator: PlannedOperator) -> None:
    """Raise Misuse if an operator's file is missing or has changed. Paths are relative to the working directory."""
    for word, planned in operator.files:
        if (found := _hash_file(Path(word))) != planned:
            what = (
                "has changed since the campaign started" if found else "is missing on the machine that runs the trial"
            )
            problem = f"operator {short_repr(operator.label)}: {word} {what}"
            raise Misuse(problem, "keep an identical file at the same path on all machines until the campaign finishes")


def _hash_file(path: Path) -> str:
    try:
        if path.is_file():
            with path.open("rb") as file:
                return file_digest(file, "sha256").hexdigest()[:12]
    except OSError:
        pass
    return ""
