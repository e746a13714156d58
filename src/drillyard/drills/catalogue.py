"""Find and load drills, either from the built-in suites or from a user's files.

A suite is the name of a built-in suite, or the path of a folder. A drill is the name of a built-in drill, the path of a
file, or a `DrillCopy`. A user's drill is never referred to by its name alone, which another drill may have too.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from drillyard.drills.folders import list_drill_files
from drillyard.drills.rulesets.contract.sources import (
    BuildRequest,
    FileFormat,
    file_formats,
    generated_suites,
)
from drillyard.drills.spec.drill import BadDrill, Drill
from drillyard.drills.spec.error_list import FIX_HINT, collecting_errors
from drillyard.drills.spec.fields import FORMAT
from drillyard.drills.spec.seeds import derive_drill_seed
from drillyard.drills.spec.unsupported import NOTHING, UnsupportedFeatures
from drillyard.errors import DrillyardError
from drillyard.faults.kinds import KINDS
from drillyard.inputs.documents import parse_toml, replace_surrogates
from drillyard.inputs.files import UnreadableInput, read_text
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import convert, suggest
from drillyard.inputs.toml_lines import TomlLines

SUITES_DIR = Path(__file__).with_name("suites")
TEMPLATE = SUITES_DIR / "template.toml"
BASICS = "basics"
GENERATED_SUITES = generated_suites()
GENERATED_DRILLS = {name: suite for suite in GENERATED_SUITES.values() for name in suite.levels}
# Scores are comparable only within a suite version.
VERSIONS = {BASICS: 6, "oncall": 10, "oncall-hard": 8} | {name: one.version for name, one in GENERATED_SUITES.items()}
SUITES = tuple(VERSIONS)


@dataclass(frozen=True, slots=True)
class DrillCopy:
    """Everything needed to load a user's drill without its files, such as on another machine."""

    name: str
    text: str
    parts: tuple[tuple[str, str], ...] = ()  # if it combines a folder, the name and text of each drill that it can pick


DrillSource = str | DrillCopy


def resolve_suite(suite: str, base: Path = Path()) -> str:
    """Return the name of a built-in suite, or a folder's path from `base` with a final slash. Raises BadDrill.

    The name of a built-in suite always means that suite, even if a folder has the same name.
    """
    if suite in SUITES:
        return suite
    if not _is_path(suite, base):
        hint = f"give a folder of drill files, such as ./incidents, or a built-in suite; {suggest(suite, SUITES)}"
        raise BadDrill(f"unknown suite {short_repr(suite)}", hint)
    return f"{str(base / suite).rstrip('/')}/"


def _is_path(suite: str, base: Path) -> bool:
    return suite not in ("", *SUITES) and (is_file(suite) or os.path.lexists(base / suite))


def names(suite: str | None = None, notify: Callable[[str], None] = lambda text: None) -> tuple[str, ...]:
    """Return the drills in `suite`, or all built-in drill files if it is None.

    A folder's drills are returned as paths. Raises BadDrill if one of them is invalid. `notify` receives a message for
    each skipped file.
    """
    if suite is None or suite in SUITES:
        return _built_in_names(suite)
    paths = tuple(map(str, list_drill_files(Path(resolve_suite(suite)), notify)))
    for path in paths:
        try:
            load(path, 1)
        except BadDrill as error:
            raise BadDrill(f"{path}: {error.problem.removeprefix(f'drill {name_of(path)}: ')}", error.fix) from error
    return paths


@cache
def _built_in_names(suite: str | None) -> tuple[str, ...]:
    if suite in GENERATED_SUITES:
        return tuple(GENERATED_SUITES[suite].levels)
    suites = SUITES if suite is None else (suite,)
    return tuple(path.stem for one in suites for path in sorted((SUITES_DIR / one).glob("*.toml")))


def select(name: str, drills: Sequence[str], suite: str) -> str:
    """Return the drill with this name from `drills`, which are those of `suite`. Raises BadDrill if there is none."""
    by_name = {name_of(drill): drill for drill in drills}
    if name not in by_name:
        hint = suggest(name, by_name, f"drillyard drill list --suite {suite}")
        raise BadDrill(f"there is no drill {short_repr(name)} in {suite}", hint)
    return by_name[name]


def name_of(drill: DrillSource) -> str:
    """Return the name under which the drill is reported. For a file, this is the file's name without `.toml`."""
    return drill.name if isinstance(drill, DrillCopy) else replace_surrogates(Path(drill).stem)


def seed_in_suite(drill: DrillSource, seed: int) -> int:
    """Derive a drill's seed from the seed of a suite run. The location of a drill's file has no effect.

    The `basics` suite does not hide the faulty member, so its drills use the seed unchanged. So do generated
    drills, whose seed tells whether they are for training or for testing.
    """
    return seed if suite_of(drill) in (BASICS, *GENERATED_SUITES) else derive_drill_seed(name_of(drill), seed)


def suite_of(drill: DrillSource) -> str:
    """Return the name of the built-in suite that contains the drill, or "" for a custom drill file."""
    return next((suite for suite in SUITES if drill in names(suite)), "")


def version_of(drill: DrillSource) -> str:
    """Return the name and version of the drill's suite, such as "oncall 4", or "" for a custom drill file."""
    return f"{suite} {VERSIONS[suite]}" if (suite := suite_of(drill)) else ""


def group_by_alert(suite: str) -> dict[str, list[str]]:
    """Group a suite's drills by the alert that they raise, ignoring any member name in the alert key.

    Drills in the same group are called look-alikes. Combined drills are left out, because their alert varies.
    """
    found: dict[str, list[str]] = {}
    for name in names(suite):
        if not is_combined(name) and (page := load(name, 1).page):
            found.setdefault(page.key.partition("/")[0], []).append(name)
    return found


def load(drill: DrillSource, seed: int, unsupported: UnsupportedFeatures = NOTHING) -> Drill:
    """Load a drill, using `seed` for its random choices, which avoid anything `unsupported`."""
    if isinstance(drill, str) and (suite := GENERATED_DRILLS.get(drill)):
        return suite.generate(suite.levels[drill], seed)
    copy = copy_of(drill)
    loaded = parse(copy.name, copy.text, seed, unsupported, copy.parts)
    return replace(loaded, has_own_time=False) if suite_of(drill) else loaded


def is_file(name: str) -> bool:
    return name.lower().endswith(".toml") or "/" in name


def is_folder(name: str) -> bool:
    """True if a folder has this path, and no built-in drill or suite has it as its name."""
    return name not in (*names(), *GENERATED_DRILLS, *SUITES) and os.path.isdir(name)  # noqa: PTH112  # never raises


def is_combined(drill: DrillSource) -> bool:
    """True if the seed chooses the drill's incidents, so that each seed is a task of its own."""
    return drill in GENERATED_DRILLS or _combined_suite(copy_of(drill).text) is not None


def hash_of(drill: DrillSource) -> str:
    """Return a short hash of the drill's file.

    For a combined drill, the hash also covers the file of every drill that could be picked for the combination.
    """
    if isinstance(drill, str) and (generated := GENERATED_DRILLS.get(drill)):
        return generated.hash_level(generated.levels[drill])
    copy = copy_of(drill)
    texts = [copy.text, *(f"\0{name}\0{text}" for name, text in copy.parts)]
    if (suite := _combined_suite(copy.text)) in SUITES:
        texts += map(read_source, _combinable_names(suite))
    return sha256(replace_surrogates("".join(texts)).encode()).hexdigest()[:12]


def snapshot(drill: DrillSource) -> DrillSource:
    """Return a source that later changes to files do not affect: a built-in drill's name, or a copy."""
    return copy_of(drill) if isinstance(drill, str) and is_file(drill) else drill


def copy_of(drill: DrillSource) -> DrillCopy:
    """Read the drill's file and, if it combines a folder, that folder's drills."""
    if isinstance(drill, DrillCopy):
        return drill
    name, text, base = name_of(drill), read_source(drill), Path(drill).parent
    suite = _combined_suite(text)
    if suite is None or not _is_path(suite, base):
        return DrillCopy(name, text)
    try:
        return DrillCopy(name, text, _read_parts(base / suite))
    except BadDrill as error:
        line = TomlLines(text).line_of(("combines",))
        raise BadDrill(f"drill {name}: line {line}: {error.problem}", error.fix) from error


def read_source(name: str) -> str:
    if name in GENERATED_DRILLS:
        raise BadDrill(f"{name} is generated from a seed, and has no file", "run it to see its events in the grade")
    if is_folder(name):
        raise BadDrill(f"{name} cannot be read: Is a directory", f"pass one of its files, or use --suite {name}")
    if not is_file(name) and name not in names():
        hint = suggest(name, (*names(), *GENERATED_DRILLS), "drillyard drill list")
        raise BadDrill(f"unknown drill {name!r}", f"pass a path such as ./my.toml, or a drill's name; {hint}")
    try:
        return read_text(name if is_file(name) else SUITES_DIR / suite_of(name) / f"{name}.toml")
    except UnreadableInput as error:
        raise BadDrill(error.problem, "pass a drill file, or a name from `drillyard drill list`") from error
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error


def _combined_suite(text: str) -> str | None:
    """Return a file's `combines` field. Errors in the file are left for `parse` to report."""
    try:
        suite = parse_toml(text, "the drill", endless=True).get("combines") if "combines" in text else None
    except BadInput:
        return None
    return suite if isinstance(suite, str) else None


def _read_parts(folder: Path) -> tuple[tuple[str, str], ...]:
    texts = {path.stem: read_source(str(path)) for path in list_drill_files(folder)}
    parts = tuple((name, text) for name, text in texts.items() if "hard" in parse_toml(text, name, endless=True))
    if not parts:
        raise BadDrill(f"no two drills in the folder {folder} can be combined", "add a [hard] table to two of them")
    return parts


def _load_combinable(
    suite: str, parts: Sequence[tuple[str, str]], seed: int, unsupported: UnsupportedFeatures
) -> list[Drill]:
    drills: Sequence[DrillSource] = [DrillCopy(name, text) for name, text in parts] or _combinable_names(suite)
    return [load(drill, seed_in_suite(drill, seed), unsupported) for drill in drills]


def _combinable_names(suite: str) -> list[str]:
    return [name for name in names(suite) if suite not in GENERATED_SUITES and "\n[hard]\n" in read_source(name)]


def _find_format(source: str, text: str, tree: dict[str, Any]) -> FileFormat:
    number, formats = tree.get("format", 1), file_formats()
    if found := next((one for one in formats if one.number == number), None):
        return found
    known = " and ".join(str(one.number) for one in formats)
    problem = f"unsupported format {short_repr(number)} (this version reads formats {known})"
    line = TomlLines(text).line_of(("format",))
    raise BadDrill(f"{source}: line {line}: {problem}", "use the Drillyard version that the drill was written for")


def _read_fields(source: str, text: str, tree: dict[str, Any], seed: int, *, has_parts: bool) -> tuple[FileFormat, Any]:
    """Return the file's format and the file as a struct, or raise `BadDrill` with all of its errors."""
    with collecting_errors(source, text) as problems:
        if "format" not in tree and "solutions" in tree and "closing" in tree:
            problems.add((), f"format is missing; start the file with `format = {FORMAT}`")
            tree = tree | {"format": FORMAT}
        file_format = _find_format(source, text, tree)
        schema = file_format.check(tree, seed, problems)
        suite = None if has_parts else tree.get("combines")
        is_known = isinstance(suite, str) and problems.check_name(("combines",), "suite", suite, SUITES)
        if is_known and not _combinable_names(tree["combines"]):
            problems.add(("combines",), f"no two drills in the suite {suite} can be combined")
    return file_format, convert(tree, schema, source, FIX_HINT)


def parse(
    name: str, text: str, seed: int, unsupported: UnsupportedFeatures = NOTHING, parts: Sequence[tuple[str, str]] = ()
) -> Drill:
    source = f"drill {name}"
    try:
        tree = parse_toml(text, source, endless=True)
        file_format, file = _read_fields(source, text, tree, seed, has_parts=bool(parts))
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error
    try:
        combinable = partial(_load_combinable, parts=parts, seed=seed, unsupported=unsupported)
        drill = file_format.build(file, BuildRequest(name, tree, seed, unsupported, combinable))
    except DrillyardError as error:
        raise BadDrill(f"{source}: {error.problem}", error.fix) from error
    except ValueError as error:
        raise BadDrill(f"{source}: {error}", FIX_HINT) from error
    return _allow_for_slow_recovery(drill)


def _allow_for_slow_recovery(drill: Drill) -> Drill:
    """Extend the time that the service gets to recover, if the cluster is slow to notice the repair of a fault."""
    needed = (KINDS[fault.kind].recovers_within_s for fault in drill.faults if fault.kind in KINDS)
    objective = replace(drill.expected.objective, settles_s=max((drill.expected.objective.settles_s, *needed)))
    return replace(drill, expected=replace(drill.expected, objective=objective))
