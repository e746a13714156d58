"""The files that make an operator's program, so that results of two versions of it are not mixed."""

from __future__ import annotations

import re
from hashlib import file_digest
from pathlib import Path

from drillyard.campaigns.records import PlannedOperator
from drillyard.errors import Misuse
from drillyard.inputs.limits import quoted
from drillyard.operators.external.program import words_of
from drillyard.operators.registry import PROGRAM

SCRIPTS = (".py", ".sh", ".js", ".mjs", ".ts", ".rb", ".pl", ".jar")
INTERPRETER = re.compile(r"python[\d.]*|(ba|z)?sh|node|ruby|perl")


def files_of(run: str, directory: Path) -> tuple[tuple[str, str], ...]:
    """The scripts that are words of the command, or else its program if that is given by a path. Other words can name
    files that it writes. Raises Misuse."""
    words = words_of(run.removeprefix(PROGRAM)) if run.startswith(PROGRAM) else []
    is_script = len(words) > 1 and INTERPRETER.fullmatch(Path(words[0]).name) and words[1].endswith(SCRIPTS)
    if is_script and not _hash(directory / words[1]):
        raise Misuse(f"there is no script {directory / words[1]}", "give its path from the folder of the campaign file")
    scripts = [word for word in words if word.endswith(SCRIPTS)]
    found = ((word, _hash(directory / word)) for word in scripts or [one for one in words[:1] if "/" in one])
    return tuple((word, hash_) for word, hash_ in found if hash_)


def check_files(operator: PlannedOperator) -> None:
    """In the directory of this process. Raises Misuse."""
    for word, planned in operator.files:
        if (found := _hash(Path(word))) != planned:
            what = "is not the one that the campaign began with" if found else "is not on the machine of a trial"
            problem = f"{word} of the operator {quoted(operator.label)} {what}"
            raise Misuse(problem, "have the same file at the same path on all machines, until the campaign ends")


def _hash(path: Path) -> str:
    try:
        if path.is_file():
            with path.open("rb") as file:
                return file_digest(file, "sha256").hexdigest()[:12]
    except OSError:
        pass
    return ""
