"""Finds the script that an operator's command runs, so that a wrong path is rejected before a trial starts."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from drillyard.errors import Misuse
from drillyard.inputs.records import closest_names, suggest

LAUNCHER_BY_SUFFIX = {
    ".py": "python3",
    ".sh": "sh",
    ".js": "node",
    ".mjs": "node",
    ".ts": "node",
    ".rb": "ruby",
    ".pl": "perl",
    ".jar": "java -jar",
    ".go": "go run",
}
# Programs that run a script, and the words that may stand between the two. Any other option could take a value or
# change the directory, so the script of such a command is not checked.
_LAUNCHERS = {
    r"python[\d.]*": r"-[bBEIOPqsSuv]+",
    r"(ba|da|z)?sh": r"-[euvx]+",
    r"node|ruby|perl": r"-w|--no-warnings",
    r"java": r"-jar",
    r"uv|go|deno|bun": r"run",
    r"env": r"\w+=.*",
}


def find_script(words: Sequence[str]) -> str | None:
    """Return the script that a command such as `python3 -u agent.py` runs, or None if the command does not show one."""
    skipped = None
    for word in words:
        if skipped and re.fullmatch(skipped, word, re.DOTALL):
            continue
        if skipped and not word.startswith("-") and word.endswith(tuple(LAUNCHER_BY_SUFFIX)):
            return word
        skipped = next((rest for name, rest in _LAUNCHERS.items() if re.fullmatch(name, Path(word).name)), None)
        if skipped is None:
            break
    return None


def check_script(script: str, directory: Path, fix: str) -> None:
    """Raise Misuse unless the script can be read from `directory`. `fix` applies if no file has a similar name."""
    path = directory / script
    # Unlike Path.is_file(), os.path.isfile() accepts very long names. A shell also looks for its script on the PATH.
    if (os.path.isfile(path) and os.access(path, os.R_OK)) or (path.suffix == ".sh" and shutil.which(script)):  # noqa: PTH113
        return
    try:
        others = [one.name for one in path.parent.iterdir() if one.suffix == path.suffix and one != path]
    except OSError:
        others = []
    advice = suggest(path.name, others) if closest_names(path.name, others) else fix
    raise Misuse(f"the script {path} does not exist or cannot be read", advice)
