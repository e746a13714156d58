"""Find the drill files in a user's folder, which may also hold other files."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path

from drillyard.drills.spec.drill import BadDrill
from drillyard.inputs.documents import parse_toml
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import MAX_FOLDER_FILES, BadInput, short_repr

SUFFIX = ".toml"
MAX_NAME_CHARS = 64
# Names appear in lists that are separated by spaces or commas, and seeds depend on their exact bytes.
_NAME = re.compile(rf"\w[\w.-]{{0,{MAX_NAME_CHARS - 1}}}", re.ASCII)
# One of these keys is enough, so that a drill with a mistake is reported instead of skipped.
_DRILL_KEYS = {"format", "title", "phases", "faults", "solutions", "solution", "truth", "combines"}


def list_drill_files(folder: Path, notify: Callable[[str], None] = lambda text: None) -> list[Path]:
    """Return the drill files directly in `folder`, sorted by name. Raises BadDrill if there are none.

    `notify` receives a message for everything skipped that could be mistaken for a drill.
    """
    entries = _list_entries(folder)
    if (count := sum(map(_is_toml, entries))) > MAX_FOLDER_FILES:
        problem = f"the folder {folder} has {count} {SUFFIX} files, more than the limit of {MAX_FOLDER_FILES}"
        raise BadDrill(problem, "split it into several folders")
    found: dict[str, Path] = {}
    skipped = []
    for path in entries:
        if reason := _reason_to_skip(path):
            skipped.append(f"{path}: {reason}")
        elif _is_toml(path) and not os.path.isdir(path):  # noqa: PTH112  # `Path.is_dir` can raise
            _check_name(path, found.setdefault(path.stem, path))
    if not found:
        problem = f"the folder {folder} has no drill files" + "".join(f" (skipped {one})" for one in skipped[:3])
        raise BadDrill(problem, f"create one with `drillyard drill new {folder / 'my-drill.toml'}`")
    for one in skipped:
        notify(f"skipping {one}")
    return [found[name] for name in sorted(found)]


def check_hidden_from_sandbox(folder: str, sandbox_paths: Iterable[str | Path]) -> None:
    """Raise BadDrill if a sandboxed operator could read the folder's drills, which include their solutions."""
    for path in sandbox_paths:
        if Path(os.path.realpath(folder)).is_relative_to(os.path.realpath(path)):
            problem = f"the sandbox path {path} would expose the drills in {folder}, which reveal the true causes"
            raise BadDrill(problem, "share only the operator's own files with the sandbox")


def _list_entries(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except FileNotFoundError:
        raise BadDrill(f"the folder {folder} does not exist", "check the path") from None
    except NotADirectoryError:
        fix = "use the folder that contains it, or give the file as a drill instead of a suite"
        raise BadDrill(f"{folder} is a file, but a suite is a folder", fix) from None
    except (OSError, ValueError) as error:
        why = getattr(error, "strerror", None) or error
        raise BadDrill(f"the folder {folder} cannot be read: {why}", "check the path and its permissions") from error


def _is_toml(path: Path) -> bool:
    return path.name.lower().endswith(SUFFIX)


def _reason_to_skip(path: Path) -> str:
    if path.name.startswith("."):
        return "it is hidden" if _is_toml(path) else ""
    if os.path.isdir(path):  # noqa: PTH112
        return "subfolders are not searched" if _has_toml_files(path) else ""
    return "it is not a drill file" if _is_toml(path) and not _has_drill_keys(path) else ""


def _has_toml_files(folder: Path) -> bool:
    try:
        return any(map(_is_toml, folder.iterdir()))
    except OSError:
        return False


def _has_drill_keys(path: Path) -> bool:
    if not os.path.isfile(path):  # noqa: PTH113  # reading a pipe would block
        raise BadDrill(f"{path} is a broken link or a special file", "move it out of the folder")
    try:
        return not _DRILL_KEYS.isdisjoint(parse_toml(read_text(path), str(path), endless=True))
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error


def _check_name(path: Path, first_with_name: Path) -> None:
    if not _NAME.fullmatch(path.stem) or path.stem.lower().endswith(SUFFIX):
        fix = f"rename it, using at most {MAX_NAME_CHARS} ASCII letters, digits, `-`, `_` and `.` before one {SUFFIX}"
        raise BadDrill(f"the file {short_repr(path.name)} in {path.parent} has an invalid name for a drill", fix)
    if path != first_with_name:
        raise BadDrill(f"{first_with_name} and {path} would both be the drill {path.stem}", "rename one of them")
